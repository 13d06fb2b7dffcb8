package server_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

const largeReplyBytes = 500_000

// slowReaders is a server with little memory, whose replies are large, and whose clients do not read them. It
// uses real sockets, because only those make a write block.
type slowReaders struct {
	t      *testing.T
	server *server.Server
	site   *httptest.Server // a program's own server
	memory *server.Memory
	leave  []io.Closer
}

// narrowListener gives its connections small buffers, so that the kernel does not take a whole reply.
type narrowListener struct{ net.Listener }

func (l narrowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return c, c.(*net.TCPConn).SetWriteBuffer(100_000)
}

func newSlowReaders(t *testing.T) *slowReaders {
	t.Helper()
	large := fmt.Appendf(nil, "%q", strings.Repeat("x", largeReplyBytes))
	backend := &together{}
	backend.fake.answer = func(_ context.Context, op *handles.Operation) error {
		switch out := op.Reply.(type) {
		case *quernv1.GrainReply:
			out.Reply = large
		case *quernv1.MapServiceGetResponse:
			out.Value = large
		case *quernv1.GrainServicePollResponse:
			out.Reply, out.Digest = large, []byte("digest")
		}
		return nil
	}
	c := &slowReaders{t: t, memory: server.NewMemory(clientMemory)}
	cfg := server.Config{Backend: backend, Memory: c.memory, Kinds: []string{"Room"}}
	cfg.Reads = func(_, method string) bool { return method == "Get" }
	cfg.Watches = cfg.Reads
	c.server = start(t, backend, func(own *server.Config) {
		own.Memory, own.Reads = cfg.Memory, cfg.Reads
		own.Watches = cfg.Watches
		own.Bind = func(ctx context.Context, addr string) (net.Listener, error) {
			lis, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
			return narrowListener{lis}, err
		}
	})
	site := http.NewServeMux()
	site.Handle("/", server.NewHandler(cfg))
	site.HandleFunc("/report", func(w http.ResponseWriter, r *http.Request) {
		server.ServeJSON(w, r, c.memory, new(struct{}), func(http.ResponseWriter, *http.Request) (any, error) { return string(large), nil })
	})
	c.site = httptest.NewUnstartedServer(server.Batches(site, c.memory))
	c.site.Listener = narrowListener{c.site.Listener}
	c.site.Start()
	t.Cleanup(c.site.Close)
	t.Cleanup(c.disconnect)
	return c
}

func (c *slowReaders) disconnect() {
	for _, client := range c.leave {
		_ = client.Close()
	}
	c.leave = nil
}

func (c *slowReaders) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *slowReaders) dial(addr string) net.Conn {
	conn, err := new(net.Dialer).DialContext(c.t.Context(), "tcp", addr)
	c.check(err)
	c.leave = append(c.leave, conn)
	c.check(conn.SetDeadline(time.Now().Add(testTimeout)))
	return conn
}

var refusedOrAnswered = regexp.MustCompile(`unread replies|xxxx|eHh4`) // the last is in base64

// readStart reads until the server has begun the reply, or has refused it.
func (c *slowReaders) readStart(from io.Reader) (refused bool) {
	var seen bytes.Buffer
	if refusedOrAnswered.FindReaderIndex(bufio.NewReaderSize(io.TeeReader(from, &seen), 16)) == nil {
		c.t.Fatalf("got only %q", &seen)
	}
	return strings.Contains(seen.String(), "unread replies")
}

// slowHTTP returns a client that sends one request, to the node's listener or to the program's server.
func slowHTTP(ownServer bool, target, mediaType, body string) func(*slowReaders) bool {
	return func(c *slowReaders) bool {
		addr := c.server.HTTPAddr()
		if ownServer {
			addr = c.site.Listener.Addr().String()
		}
		conn := c.dial(addr)
		fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\nContent-Type: %s\r\nAccept: text/event-stream\r\nContent-Length: %d\r\n\r\n%s", target, mediaType, len(body), body)
		return c.readStart(conn)
	}
}

// slowFrames returns a client that sends one frame on a stream.
func slowFrames(frame *quernv1.GrainServiceStreamRequest) func(*slowReaders) bool {
	return func(c *slowReaders) bool {
		conn := c.dial(c.server.GRPCAddr())
		f, err := wire.Dial(c.t.Context(), conn, testTimeout, wire.ConnConfig{MaxFrame: uploadBytes})
		c.check(err)
		for _, m := range []proto.Message{batchMethods, frame} {
			encoded, err := proto.Marshal(m)
			c.check(err)
			c.check(f.Send(encoded))
		}
		return c.readStart(conn)
	}
}

// tappedConn copies what it reads to a pipe, until that is closed.
type tappedConn struct {
	net.Conn

	tap *io.PipeWriter
}

func (c tappedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	_, _ = c.tap.Write(p[:n])
	return n, err
}

// slowGRPC returns a client that makes one call. Its connection stays alive, but the call's window is never extended.
func slowGRPC(procedure string, request proto.Message, options ...grpc.CallOption) func(*slowReaders) bool {
	return func(c *slowReaders) bool {
		received, tap := io.Pipe()
		raw := tappedConn{c.dial(c.server.GRPCAddr()), tap}
		conn, err := grpc.NewClient("passthrough:///node", grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return raw, nil }))
		c.check(err)
		c.leave = append(c.leave, tap, conn)
		ctx := metadata.AppendToOutgoingContext(c.t.Context(), wire.HeaderKey, "k")
		answered := make(chan struct{})
		go func() {
			defer received.Close()
			if refusedOrAnswered.MatchReader(bufio.NewReader(received)) {
				close(answered)
			}
		}()
		call, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, procedure, options...)
		c.check(err)
		c.check(call.SendMsg(request))
		c.check(call.CloseSend())
		if header, _ := call.Header(); header == nil { // the call has ended without a message
			return strings.Contains(reasonOf(call.RecvMsg(request)), "unread replies")
		}
		<-answered
		return false
	}
}

// awaitUse waits until the clients use at most the given memory.
func (c *slowReaders) awaitUse(most int64) {
	c.t.Helper()
	for deadline := time.Now().Add(testTimeout); c.memory.Used() > most; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("the clients use %d bytes, want at most %d", c.memory.Used(), most)
		}
	}
}

func oneOperation(m *handles.Method) *quernv1.GrainServiceStreamRequest {
	return &quernv1.GrainServiceStreamRequest{
		Methods:    []*quernv1.StreamMethod{{Ref: 1, Procedure: m.Procedure}},
		Operations: []*quernv1.StreamOperation{{Id: 1, Method: 1, Request: []byte("\x0a\x01k")}},
	}
}

// TestUnreadRepliesStayWithinTheMemory asks for twice as many replies as fit. Those to reads must be refused. All
// others must begin, because their calls may have written, and the earlier clients must make room for them.
func TestUnreadRepliesStayWithinTheMemory(t *testing.T) {
	t.Parallel()
	const clients, jsonType = 2 * clientMemory / largeReplyBytes, "application/json"
	get := &quernv1.MapServiceGetRequest{Key: "k"}
	for name, row := range map[string]struct {
		read  bool
		start func(*slowReaders) (refused bool)
	}{
		"HTTP read":        {true, slowHTTP(false, "POST /Room/Get?key=k", jsonType, "{}")},
		"HTTP write":       {false, slowHTTP(false, "POST /Room/Put?key=k", jsonType, "{}")},
		"HTTP service":     {true, slowHTTP(false, "POST "+invoke.MapGet.Procedure, jsonType, `{"key":"k"}`)},
		"HTTP batch":       {true, slowHTTP(false, "POST /Room/Get", wire.BatchType, `[{"key":"k"}]`)},
		"site read":        {true, slowHTTP(true, "POST /Room/Get?key=k", jsonType, "{}")},
		"site write":       {false, slowHTTP(true, "POST /Room/Put?key=k", jsonType, "{}")},
		"site batch":       {false, slowHTTP(true, "POST /Room/Put", wire.BatchType, `[{"key":"k"}]`)},
		"site events":      {true, slowHTTP(true, "GET /Room/Get?key=k", jsonType, "")},
		"site route":       {false, slowHTTP(true, "POST /report", jsonType, "{}")},
		"stream read":      {true, slowFrames(oneOperation(invoke.GrainRead))},
		"stream write":     {false, slowFrames(oneOperation(invoke.GrainWrite))},
		"stream poll":      {true, slowFrames(oneOperation(invoke.GrainPoll))},
		"stream batch":     {true, slowFrames(batches(batchOf(1, refMapGet, nil, "k")))},
		"gRPC read":        {true, slowGRPC(invoke.MapGet.Procedure, get)},
		"gRPC compressed":  {true, slowGRPC(invoke.MapGet.Procedure, get, grpc.UseCompressor(gzip.Name))},
		"gRPC write":       {false, slowGRPC(invoke.GrainWrite.Procedure, &quernv1.GrainCommand{Key: "k"})},
		"gRPC stub":        {true, slowGRPC("/Room/Get", get)},
		"gRPC watch":       {true, slowGRPC(quernv1.GrainService_Watch_FullMethodName, &quernv1.GrainServiceWatchRequest{Key: "k"})},
		"gRPC with frames": {false, slowGRPC(quernv1.GrainService_Stream_FullMethodName, oneOperation(invoke.GrainWrite))},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newSlowReaders(t)
			refused := false
			for i := 0; i < clients && !refused; i++ {
				refused = row.start(c)
				c.awaitUse(clientMemory * 7 / 8)
			}
			if refused != row.read {
				t.Errorf("a client was refused: %t, want %t", refused, row.read)
			}
			if used := c.memory.Used(); used < clientMemory/3 {
				t.Errorf("the clients use only %d bytes", used)
			}
			if reason := postOn(c.dial(c.server.HTTPAddr()), invoke.CounterGet.Procedure, "Content-Length: 11", `{"key":"k"}`); reason != "" {
				t.Errorf("a small call got %s", reason)
			}
			c.disconnect()
			c.awaitUse(0)
		})
	}
}

// TestRepliesThatAreReadFreeTheirMemory takes more replies on one connection than would fit together.
func TestRepliesThatAreReadFreeTheirMemory(t *testing.T) {
	t.Parallel()
	c := newSlowReaders(t)
	stub, client := quernv1.NewMapServiceClient(plain(t, c.server.GRPCAddr())), dial(t, c.server)
	for range 2 * clientMemory / largeReplyBytes {
		_, err := stub.Get(t.Context(), &quernv1.MapServiceGetRequest{Key: "k"})
		c.check(err)
		c.check(client.Invoke(t.Context(), &handles.Operation{
			Method: invoke.MapGet, Key: "k", Request: &quernv1.MapServiceGetRequest{Key: "k"}, Reply: new(quernv1.MapServiceGetResponse),
		}))
	}
	c.awaitUse(largeReplyBytes)
}
