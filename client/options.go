package client

import (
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

// Options tune a client. Zero means the default, a negative value means off.
type Options struct {
	// KeepAlive is the silence after which an idle connection is pinged; default
	// 10 s. While operations are under way it is 1 s.
	KeepAlive time.Duration
	// MaxMessageBytes is the largest message that the client takes from a node;
	// default 16 MiB. A larger one ends its stream. Nodes send little more than 1
	// MiB at a time.
	MaxMessageBytes int
	// FailFast has Dial fail when it has tried each address once; by default it
	// tries until its context ends.
	FailFast bool
	// Patience is the retry timeout of an operation whose context has no
	// deadline; default 10 s. An attempt that a node is working on is not cut
	// short by it. A negative value allows one attempt, and no wait for a node
	// that cannot be reached, whatever the context's deadline is.
	Patience time.Duration
	// Connections is the number of connections to the node that Dial has found;
	// default 1. A few more let that node use more of its cores for one busy
	// client.
	Connections int
	// Dial opens a connection to the HOST:PORT of a node, for example through a tunnel. By
	// default the client dials TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// TLS secures all connections; nil is plain text. Its ServerName is checked on every
	// node: that of all nodes of a cluster is node.CLUSTER.quern.internal. Where it is
	// empty, it is the host of the node's address. [TLSFiles] makes one from files.
	TLS *tls.Config
	// Unary sends each operation as a gRPC call of its own, for programs that
	// make one call and end. A write whose outcome is unknown is not tried again.
	Unary bool
	// OneNode disables routing to shard owners: everything goes to the nodes that
	// Dial names. By default the client asks a cluster which node owns which
	// shard, and keeps a connection to each owner. GRPC and Unary imply OneNode.
	OneNode bool
	// GRPC sends operations over a gRPC stream. By default the client uses a
	// lighter protocol on the same port, and gRPC only where a proxy or an older
	// node does not speak that.
	GRPC bool
	// Token returns the token that shows the nodes who the client is; by default there is
	// none. The client asks for it again each second, so that a running program takes up a
	// new one; it must return at once. After an error the former token stays. [TokenFile]
	// reads a file.
	Token func() (string, error)
	// PlaintextToken sends the token also without TLS to other machines, where whoever is
	// on the way can read it.
	PlaintextToken bool
	// Metrics is the set in which the client registers its metrics,
	// quern_client_…; by default nowhere. Clients of one set count together.
	Metrics *metrics.Set
	// Hooks are called on connects, disconnects and retries.
	Hooks Hooks
}

// Hooks are functions that the client calls on events; nil ones are left out.
// They must return at once and must not call the client.
type Hooks struct {
	// Connected gets the name of the node to which a stream has come up.
	Connected func(node string)
	// Disconnected gets the reason why a stream has ended.
	Disconnected func(err error)
	// Retried is called when an attempt at an operation has failed and another
	// one follows.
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
	if o.Connections <= 0 {
		o.Connections = 1
	}
	if o.KeepAlive == 0 {
		o.KeepAlive = defaultKeepAlive
	}
	if o.Patience == 0 {
		o.Patience = defaultPatience
	}
	return o
}
