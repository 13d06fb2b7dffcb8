package server_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// authority is a certificate authority with a directory for the certificates that it has issued.
type authority struct {
	dir string
	ca  *certs.Pair
}

func newAuthority(tb testing.TB) authority {
	tb.Helper()
	ca, err := certs.NewAuthority("test authority", time.Hour)
	a := authority{tb.TempDir(), ca}
	if err == nil {
		err = ca.Write(a.dir, "ca", false)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return a
}

// files writes a key pair to the directory and returns the paths of the pair's files.
func (a authority) files(tb testing.TB, name string, pair *certs.Pair, err error) certs.Files {
	tb.Helper()
	if err == nil {
		err = pair.Write(a.dir, name, false)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return certs.Files{
		Cert: filepath.Join(a.dir, name+".crt"), Key: filepath.Join(a.dir, name+".key"), CA: filepath.Join(a.dir, "ca.crt"),
	}
}

func (a authority) node(tb testing.TB, cluster string) certs.Files {
	tb.Helper()
	pair, err := a.ca.Node(cluster, []string{"127.0.0.1", "localhost"}, time.Hour)
	return a.files(tb, "node"+cluster, pair, err)
}

func (a authority) client(tb testing.TB, name string) certs.Files {
	tb.Helper()
	pair, err := a.ca.Client(name, time.Hour)
	return a.files(tb, name, pair, err)
}

func source(tb testing.TB, f certs.Files) *certs.Source {
	tb.Helper()
	s, err := certs.Load(f)
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

// config returns a client's TLS configuration for the given files. The zero value of f selects
// plaintext.
func config(tb testing.TB, f certs.Files) *tls.Config {
	tb.Helper()
	if f == (certs.Files{}) {
		return nil
	}
	c, err := client.TLSFiles(f.CA, f.Cert, f.Key)
	if err != nil {
		tb.Fatal(err)
	}
	return c
}

// These are the transports of the Go client.
var ways = map[string]client.Options{"frames": {}, "stream": {GRPC: true}, "grpc": {Unary: true}}

// add increments a counter through a new client.
func add(t *testing.T, s *server.Server, o client.Options) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	o.FailFast = true
	c, err := client.DialWith(ctx, s.GRPCAddr(), o)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Counter("k").Add(ctx, 1)
	return err
}

// fetch posts an add over the given version of HTTP.
func fetch(t *testing.T, s *server.Server, config *tls.Config, version int) (string, error) {
	t.Helper()
	transport := &http.Transport{DisableKeepAlives: true, Protocols: new(http.Protocols)}
	defer transport.CloseIdleConnections()
	scheme := "http"
	transport.Protocols.SetHTTP1(version == 1)
	if config != nil {
		scheme = "https"
		config = config.Clone()
		config.ServerName = "localhost"
		transport.TLSClientConfig = config
		transport.Protocols.SetHTTP2(version == 2)
	} else {
		transport.Protocols.SetUnencryptedHTTP2(version == 2)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, scheme+"://"+s.HTTPAddr()+quernv1.CounterService_Add_FullMethodName, strings.NewReader(`{"key":"k","delta":"1"}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	answer, err := transport.RoundTrip(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	if answer.ProtoMajor != version {
		t.Errorf("HTTP/%d instead of %d", answer.ProtoMajor, version)
	}
	body, err := io.ReadAll(answer.Body)
	return string(body), err
}

// TestTLS checks that every entry point works over TLS. If plaintext is allowed, each entry point
// must also work in plaintext on the same port.
func TestTLS(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	node, ops := ca.node(t, ""), ca.client(t, "ops.example")
	for _, mixed := range []bool{false, true} {
		s := start(t, new(together), func(c *server.Config) { c.TLS, c.AllowPlaintext = source(t, node), mixed })
		for name, o := range ways {
			for _, files := range []certs.Files{{CA: node.CA}, ops} {
				o.TLS = config(t, files)
				if err := add(t, s, o); err != nil {
					t.Errorf("mixed %v, %s with %+v: %v", mixed, name, files, err)
				}
			}
			o.TLS = nil
			err := add(t, s, o)
			if refused := err != nil && strings.Contains(err.Error(), "this node requires TLS"); refused == mixed || mixed && err != nil {
				t.Errorf("mixed %v, %s in plain text: %v", mixed, name, err)
			}
		}
		for _, version := range []int{1, 2} {
			if got, err := fetch(t, s, config(t, certs.Files{CA: node.CA}), version); err != nil || !strings.Contains(got, `"value"`) {
				t.Errorf("mixed %v, HTTP/%d: %q, %v", mixed, version, got, err)
			}
			if got, err := fetch(t, s, nil, version); err != nil || strings.Contains(got, "requires TLS") == mixed || mixed && !strings.Contains(got, `"value"`) {
				t.Errorf("mixed %v, HTTP/%d in plain text: %q, %v", mixed, version, got, err)
			}
		}
	}
}

// TestNamesOfClients checks that the names in a client's certificate are available at every entry
// point.
func TestNamesOfClients(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	node, ops := ca.node(t, ""), ca.client(t, "ops.example")
	came := make(chan string, 1)
	s := start(t, &fake{answer: func(ctx context.Context, op *handles.Operation) error {
		transport, secured, names := server.ConnInfoOf(ctx)
		came <- transport + " " + strings.Join(names, ",")
		if !secured {
			t.Error("a call over TLS seems to be in plain text")
		}
		op.Reply = new(quernv1.CounterServiceAddResponse)
		return nil
	}}, func(c *server.Config) { c.TLS = source(t, node) })
	for want, files := range map[string]certs.Files{"ops.example": ops, "": {CA: node.CA}} {
		if err := add(t, s, client.Options{Unary: true, TLS: config(t, files)}); err != nil {
			t.Error(err)
		}
		if got := <-came; got != "grpc "+want {
			t.Errorf("%q", got)
		}
		if _, err := fetch(t, s, config(t, files), 2); err != nil {
			t.Error(err)
		}
		if got := <-came; got != "http "+want {
			t.Errorf("%q", got)
		}
	}
}

// secured returns a gRPC connection over TLS.
func secured(t *testing.T, s *server.Server, f certs.Files) *grpc.ClientConn {
	t.Helper()
	config := config(t, f)
	conn, err := grpc.NewClient("passthrough:///"+s.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
			if err != nil {
				return nil, err
			}
			return certs.Handshake(ctx, c, config, "localhost", "h2")
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// TestWhoActsAsANode checks that only a client with a node certificate of this cluster can act as
// a node.
func TestWhoActsAsANode(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	node := ca.node(t, "shop")
	for _, mixed := range []bool{false, true} {
		s := start(t, member{&fake{ends: make(chan error)}}, func(c *server.Config) {
			c.TLS = source(t, node)
			c.NodeName = certs.NodeName("shop")
			c.AllowPlaintext = mixed
		})
		for name, conn := range map[string]*grpc.ClientConn{
			"":                  secured(t, s, node),
			"a client":          secured(t, s, ca.client(t, fmt.Sprintf("ops%v.example", mixed))),
			"another cluster's": secured(t, s, ca.node(t, fmt.Sprintf("bar%v", mixed))),
			"without one":       secured(t, s, certs.Files{CA: node.CA}),
			"in plain text":     plain(t, s.GRPCAddr()),
		} {
			refused := name != "" && (name != "in plain text" || !mixed)
			for what, err := range actAsNode(t, conn, refused) {
				e, _ := wire.FromStatus(status.Convert(err))
				if denied := e != nil && (e.Reason == failure.Denied || e.Reason == failure.Unauthenticated); denied != refused {
					t.Errorf("mixed %v, %s, %s: %v", mixed, name, what, err)
				}
			}
		}
	}
}

// actAsNode attempts everything that only nodes may do, and returns the result of each attempt. A
// watch that is not rejected stays open.
func actAsNode(t *testing.T, conn *grpc.ClientConn, refused bool) map[string]error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	out := make(map[string]error)
	peers := quernv1.NewPeerServiceClient(conn)
	_, out["offer"] = peers.Offer(ctx, new(quernv1.PeerServiceOfferRequest))
	_, out["copy"] = peers.Copy(ctx, new(quernv1.PeerServiceCopyRequest))
	_, out["highest"] = peers.Highest(ctx, new(quernv1.PeerServiceHighestRequest))
	_, out["deliver"] = peers.Deliver(ctx, new(quernv1.PeerServiceDeliverRequest))

	watching, end := context.WithCancel(metadata.AppendToOutgoingContext(ctx, wire.HeaderHops, "1"))
	defer end()
	if !refused {
		time.AfterFunc(100*time.Millisecond, end)
	}
	w, err := quernv1.NewCounterServiceClient(conn).Watch(watching, &quernv1.CounterServiceWatchRequest{Key: "k"})
	if err == nil {
		_, err = w.Recv()
	}
	out["watch"] = err

	add, _ := proto.Marshal(&quernv1.CounterServiceAddRequest{Key: "{k}"})
	methods := []*quernv1.StreamMethod{{Ref: 1, Procedure: quernv1.CounterService_Add_FullMethodName}}
	hopping := batch(1, "{k}")
	hopping.Hops = 1
	for what, q := range map[string]*quernv1.GrainServiceStreamRequest{
		"operation": {Methods: methods, Operations: []*quernv1.StreamOperation{{Id: 1, Method: 1, Request: add, Hops: 1}}},
		"batch":     {Methods: methods, Batches: []*quernv1.StreamBatch{hopping}},
		"node":      {Node: "other", Methods: methods, Operations: []*quernv1.StreamOperation{{Id: 1, Method: 1, Request: add}}},
	} {
		stream, err := quernv1.NewGrainServiceClient(conn).Stream(ctx)
		if err == nil {
			_ = stream.Send(q) // fails if the stream was already rejected; Recv returns the reason
		}
		for answered := false; err == nil && !answered; {
			var r *quernv1.GrainServiceStreamResponse
			r, err = stream.Recv()
			for _, reply := range r.GetReplies() {
				answered, err = true, errorOf(reply.GetError())
			}
			for _, reply := range r.GetBatches() {
				answered = true
				for _, one := range reply.GetErrors() {
					err = errorOf(one.GetError())
				}
			}
		}
		out[what] = err
	}
	return out
}

// errorOf converts a stream error to the error that a unary call would return.
func errorOf(e *quernv1.StreamError) error {
	if e == nil {
		return nil
	}
	reason, _ := failure.ParseReason(e.GetReason())
	return wire.Status(failure.New(reason, "%s", e.GetMessage())).Err()
}

// TestHealthOverTLS checks that health checks need no client certificate.
func TestHealthOverTLS(t *testing.T) {
	t.Parallel()
	node := newAuthority(t).node(t, "")
	s := start(t, new(fake), func(c *server.Config) { c.TLS = source(t, node) })
	if out, err := healthpb.NewHealthClient(secured(t, s, certs.Files{CA: node.CA})).Check(t.Context(), new(healthpb.HealthCheckRequest)); err != nil || out.GetStatus() != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("%v, %v", out, err)
	}
}

type logged struct {
	mu   sync.Mutex
	text bytes.Buffer // guarded by mu
}

func (l *logged) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logged) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// TestHandshakesThatFail checks that the client learns why a handshake failed, and that
// certificate problems also appear in the node's log.
func TestHandshakesThatFail(t *testing.T) {
	t.Parallel()
	ca, other := newAuthority(t), newAuthority(t)
	node, stranger := ca.node(t, ""), other.client(t, "ops.example")
	log := new(logged)
	secured := start(t, new(fake), func(c *server.Config) {
		c.TLS, c.Logger = source(t, node), slog.New(slog.NewTextHandler(log, nil))
	})
	plain := start(t, new(fake))
	named := config(t, certs.Files{CA: node.CA})
	named.ServerName = "other.example"
	wrong := stranger // this client trusts the node, but the client's own certificate is from another certificate authority
	wrong.CA = node.CA
	for name, o := range ways {
		for _, tt := range []struct {
			at     *server.Server
			config *tls.Config
			says   string
		}{
			{secured, config(t, certs.Files{CA: stranger.CA}), "was signed by test authority, which is not a trusted certificate authority"},
			{secured, named, "not for other.example"},
			{secured, config(t, wrong), "unknown certificate authority"},
			{plain, config(t, certs.Files{CA: node.CA}), "does not speak TLS"},
		} {
			o.TLS = tt.config
			if err := add(t, tt.at, o); err == nil || !strings.Contains(err.Error(), tt.says) {
				t.Errorf("%s: want %q: %v", name, tt.says, err)
			} else if !errors.Is(err, client.ErrUnreachable) && !errors.Is(err, failure.Unreachable) {
				t.Errorf("%s: nothing was sent, and the error does not say so: %v", name, err)
			}
		}
	}
	if text := log.String(); strings.Count(text, "TLS handshake failed") != 1 || !strings.Contains(text, "level=WARN") {
		t.Errorf("of many handshakes that failed the log tells: %s", text)
	}
}

// TestSilentTLSClients checks that connections that send nothing, or half a handshake, delay
// neither other clients nor Stop.
func TestSilentTLSClients(t *testing.T) {
	t.Parallel()
	node := newAuthority(t).node(t, "")
	s := start(t, new(together), func(c *server.Config) { c.TLS = source(t, node) })
	for _, addr := range []string{s.GRPCAddr(), s.HTTPAddr()} {
		for _, says := range []string{"", "\x16\x03\x01"} {
			c, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if _, err := io.WriteString(c, says); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := add(t, s, client.Options{TLS: config(t, certs.Files{CA: node.CA})}); err != nil {
		t.Error(err)
	}
	if _, err := fetch(t, s, config(t, certs.Files{CA: node.CA}), 1); err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if err := s.Stop(ctx); err != nil {
		t.Error(err)
	}
}
