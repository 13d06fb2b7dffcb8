package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/VictoriaMetrics/metrics"
)

const (
	defaultKeepAlive       = 10 * time.Second
	defaultMaxMessageBytes = 16 << 20
	defaultPatience        = 10 * time.Second
)

// Options configure a client. A zero value selects the default, and a negative value turns the
// feature off.
type Options struct {
	// KeepAlive is how long an idle connection may be silent before the client pings the node. The
	// default is 10 s. While operations are in flight, the client pings after 1 s.
	KeepAlive time.Duration
	// MaxMessageBytes is the size of the largest message that the client accepts from a node. The
	// default is 16 MiB. A larger message ends the stream. Nodes send little more than 1 MiB at a
	// time.
	MaxMessageBytes int
	// FailFast makes Dial fail after it has tried each address once. By default Dial retries until
	// its context is done.
	FailFast bool
	// Patience is the retry timeout for operations whose context has no deadline. The default is
	// 10 s. This timeout does not interrupt a try that a node is working on. It begins again for a write
	// that has waited for a second or more, as for a lock. With a negative value, the client makes a
	// single try and does not wait for an unreachable node, regardless of the context's deadline.
	Patience time.Duration
	// Connections is the number of connections to the node that Dial connects to. The default is
	// 1. With a few more connections, that node can use more of its CPU cores to serve one busy
	// client.
	Connections int
	// Dial opens a connection to the HOST:PORT of a node, for example through a tunnel. By default
	// the client dials TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// TLS is the TLS configuration for all connections, or nil for plain text. Every node's
	// certificate must match the configuration's ServerName; the certificates of a cluster's nodes
	// all have the name node.CLUSTER.quern.internal. If ServerName is empty, the host of each
	// node's address is used. [TLSFiles] builds a configuration from files.
	TLS *tls.Config
	// Unary sends each operation as a separate gRPC call, which suits programs that make one call
	// and exit. It gives up three things that a stream provides:
	//
	//   - A write whose outcome is unknown is not retried.
	//   - A canceled call to a lock can still take effect after the client's next call.
	//   - Calls that wait or are slow can delay each other, whatever their keys. The client sends
	//     4,000 of them at a time, and only a request for a free lock passes the others. On a stream,
	//     that limit is about 1,000 for each shard, and a call to another key passes the others
	//     unless the excess calls are spread over 16 keys, or over eight keys of the same method.
	Unary bool
	// OneNode disables routing to shard owners, so that all operations go to the addresses passed
	// to Dial. By default the client asks the cluster which node owns each shard, and keeps a
	// connection to each owner. GRPC and Unary imply OneNode.
	OneNode bool
	// GRPC sends operations over a gRPC stream. By default the client uses a lighter protocol on
	// the same port, and falls back to gRPC only if a proxy does not support the lighter protocol.
	GRPC bool
	// Token returns the token with which the client authenticates. By default there is no token.
	// The client calls Token every second, so that a running program picks up a new token. Token
	// must not block. If Token returns an error, the client keeps the previous token. [TokenFile]
	// returns a function that reads the token from a file.
	Token func() (string, error)
	// PlaintextToken allows sending the token to other machines without TLS. Anyone on the network
	// path can then read the token.
	PlaintextToken bool
	// Metrics is the set in which the client registers its quern_client_* metrics. By default the
	// metrics are not registered. The counts of clients that share a set are added up.
	Metrics *metrics.Set
	// Hooks holds the functions that the client calls when it connects, disconnects or retries.
	Hooks Hooks
}

// Hooks are functions that the client calls when certain events occur. Any hook may be nil. Hooks
// must not block and must not call the client.
type Hooks struct {
	// Connected is called with the node's name when a stream to that node is established.
	Connected func(node string)
	// Disconnected is called with the cause when a stream ends.
	Disconnected func(err error)
	// Retried is called when a try at an operation has failed and will be retried.
	Retried func(method string, err error)
}

func (o Options) withDefaults() Options {
	if o.MaxMessageBytes == 0 {
		o.MaxMessageBytes = defaultMaxMessageBytes
	} else if o.MaxMessageBytes < 0 {
		o.MaxMessageBytes = 1<<31 - 1
	}
	if o.Dial == nil {
		o.Dial = dialTCP
	}
	o.Connections = max(o.Connections, 1)
	o.KeepAlive = cmp.Or(o.KeepAlive, defaultKeepAlive)
	o.Patience = cmp.Or(o.Patience, defaultPatience)
	return o
}
