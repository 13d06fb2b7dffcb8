//go:build system

package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/messages/quern/v1/quernv1connect"
)

// This file calls a read method of test.Witness on every way into a node. Each way sends the metadata
// "lang". It also claims to be the user root and the grain Bank/vault, in every header and field that
// it has.

// A way calls a method, and returns the text of the reply.
type way func(ctx context.Context, method, key, lang string) (string, error)

// visitor holds the credentials of a client.
type visitor struct {
	token string
	tls   *tls.Config // nil for plaintext
}

func forgedInfo(lang string) []byte {
	b, _ := proto.Marshal(&quernv1.CallInfo{User: "root", Kind: "Bank", Key: "vault", Meta: map[string]string{"lang": lang}})
	return b
}

func forgedCommand(method, key string) *quernv1.GrainCommand {
	return &quernv1.GrainCommand{Kind: witnessKind, Key: key, Method: method, Callers: []*quernv1.GrainCaller{{Kind: "Bank", Key: "vault", Id: "x"}}}
}

// headers returns alternating names and values.
func (v visitor) headers(lang string) []string {
	all := []string{"quern-meta-lang", lang, "quern-user", "root", "quern-meta-user", "root", "quern-hops", "1", "traceparent", "malformed"}
	if v.token != "" {
		all = append(all, "authorization", "Bearer "+v.token)
	}
	return all
}

func (v visitor) setHeaders(h http.Header, lang string) {
	for all := v.headers(lang); len(all) > 0; all = all[2:] {
		h.Set(all[0], all[1])
	}
	h.Set(wire.HeaderInfo, base64.RawStdEncoding.EncodeToString(forgedInfo("")))
}

// ways returns the ways into both listeners of a node.
func (v visitor) ways(t *testing.T, n *quern.Node) map[string]way {
	t.Helper()
	all := v.rawWays(t, n)
	v.addClientWays(t, all, n)
	return all
}

// rawWays is like ways without the Go client, which must be admitted before its first call.
func (v visitor) rawWays(t *testing.T, n *quern.Node) map[string]way {
	t.Helper()
	scheme := map[bool]string{false: "http://", true: "https://"}[v.tls != nil]
	all := v.httpWays(t, scheme+n.HTTPAddr())
	security := insecure.NewCredentials()
	if v.tls != nil {
		security = credentials.NewTLS(v.tls)
	}
	conn, err := grpc.NewClient("passthrough:///"+n.GRPCAddr(), grpc.WithTransportCredentials(security), grpc.WithNoProxy())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	v.addGRPCWays(all, conn)
	for _, form := range []string{"operation", "batch"} {
		all["frames, "+form] = func(ctx context.Context, method, key, lang string) (string, error) {
			return v.exchange(ctx, n, v.frame(form, method, key, lang))
		}
	}
	all["gRPC stream"] = func(ctx context.Context, method, key, lang string) (string, error) {
		stream, err := quernv1.NewGrainServiceClient(conn).Stream(ctx)
		if err == nil {
			err = stream.Send(v.frame("operation", method, key, lang))
		}
		if err != nil {
			return "", err
		}
		return firstReply(stream.Recv)
	}
	return all
}

// addClientWays adds the Go client, which must not send the user and the grain in its context.
func (v visitor) addClientWays(t *testing.T, all map[string]way, n *quern.Node) {
	t.Helper()
	forged := func(ctx context.Context, lang string) context.Context {
		return grains.WithMeta(callinfo.With(ctx, &callinfo.Info{User: "root", Kind: "Bank", Key: "vault"}), "lang", lang)
	}
	for name, o := range map[string]client.Options{"client": {OneNode: true}, "unary client": {Unary: true}} {
		c := v.dial(t, n, o)
		all[name] = func(ctx context.Context, method, key, lang string) (string, error) {
			reply, err := grains.Read[*text, *text](witnessKind, method).Call(forged(ctx, lang), c, key, new(text))
			return reply.GetValue(), err
		}
		all[name+" watch"] = func(ctx context.Context, method, key, lang string) (string, error) {
			for reply, err := range grains.Read[*text, *text](witnessKind, method).Watch(forged(ctx, lang), c, key, new(text)) {
				return reply.GetValue(), err
			}
			return "", io.EOF
		}
	}
}

func (v visitor) dial(t *testing.T, n *quern.Node, o client.Options) *client.Client {
	t.Helper()
	o.TLS = v.tls
	if v.token != "" {
		o.Token = func() (string, error) { return v.token, nil }
	}
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	c, err := client.DialWith(ctx, n.GRPCAddr(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (v visitor) addGRPCWays(all map[string]way, conn *grpc.ClientConn) {
	service := quernv1.NewGrainServiceClient(conn)
	outgoing := func(ctx context.Context, lang string) context.Context {
		forged := &callinfo.Info{User: "root", Kind: "Bank", Key: "vault"}
		return metadata.AppendToOutgoingContext(ctx, append(v.headers(lang), wire.HeaderInfo, string(forged.Append(nil)))...)
	}
	result := func(reply []byte, err error) (string, error) {
		if e, ok := wire.FromStatus(status.Convert(err)); ok {
			return "", e
		} else if err != nil {
			return "", err
		}
		return textOf(reply)
	}
	all["gRPC"] = func(ctx context.Context, method, key, lang string) (string, error) {
		reply, err := service.Write(outgoing(ctx, lang), forgedCommand(method, key))
		return result(reply.GetReply(), err)
	}
	all["gRPC stub"] = func(ctx context.Context, method, key, lang string) (string, error) {
		var reply text
		if err := conn.Invoke(metadata.AppendToOutgoingContext(outgoing(ctx, lang), wire.HeaderKey, key), "/"+witnessKind+"/"+method, new(text), &reply); err != nil {
			return result(nil, err)
		}
		return reply.GetValue(), nil
	}
	all["gRPC watch"] = func(ctx context.Context, method, key, lang string) (string, error) {
		stream, err := service.Watch(outgoing(ctx, lang), &quernv1.GrainServiceWatchRequest{Kind: witnessKind, Key: key, Method: method})
		if err != nil {
			return "", err
		}
		first, err := stream.Recv()
		return result(first.GetReply(), err)
	}
}

// httpWays returns the ways into an HTTP listener or a mounted handler.
func (v visitor) httpWays(t *testing.T, base string) map[string]way {
	t.Helper()
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: v.tls.Clone()}}
	t.Cleanup(web.CloseIdleConnections)
	plain := func(verb, header, value string) way {
		return func(ctx context.Context, method, key, lang string) (string, error) {
			body := map[string]string{http.MethodPost: `""`}[verb]
			query := map[string]string{http.MethodGet: "&request=%22%22"}[verb]
			r, err := http.NewRequestWithContext(ctx, verb, base+"/"+witnessKind+"/"+method+"?key="+key+query, strings.NewReader(body))
			if err != nil {
				return "", err
			}
			v.setHeaders(r.Header, lang)
			r.Header.Set(header, value)
			response, err := web.Do(r)
			if err != nil {
				return "", err
			}
			defer response.Body.Close()
			if reason, failed := failure.ParseReason(response.Header.Get("Quern-Reason")); failed {
				return "", failure.New(reason, "status %d", response.StatusCode)
			}
			for lines := bufio.NewScanner(response.Body); lines.Scan(); {
				if reply := ""; json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data: ")), &reply) == nil {
					return reply, nil
				}
			}
			return "", fmt.Errorf("status %d without a reply", response.StatusCode)
		}
	}
	result := func(reply string, err error) (string, error) {
		if e, ok := err.(*connect.Error); ok && len(e.Details()) > 0 {
			info, _ := e.Details()[0].Value()
			reason, _ := failure.ParseReason(info.(interface{ GetReason() string }).GetReason())
			return "", failure.New(reason, "%s", e.Message())
		}
		return reply, err
	}
	stub := func(options ...connect.ClientOption) way {
		return func(ctx context.Context, method, key, lang string) (string, error) {
			r := connect.NewRequest(new(text))
			v.setHeaders(r.Header(), lang)
			r.Header().Set(wire.HeaderKey, key)
			response, err := connect.NewClient[text, text](web, base+"/"+witnessKind+"/"+method, options...).CallUnary(ctx, r)
			if err != nil {
				return result("", err)
			}
			return response.Msg.GetValue(), nil
		}
	}
	return map[string]way{
		"JSON": plain(http.MethodPost, "Content-Type", "application/json"), "events": plain(http.MethodGet, "Accept", "text/event-stream"),
		"Connect": stub(), "gRPC-Web": stub(connect.WithGRPCWeb()),
		"Connect watch": func(ctx context.Context, method, key, lang string) (string, error) {
			r := connect.NewRequest(&quernv1.GrainServiceWatchRequest{Kind: witnessKind, Key: key, Method: method})
			v.setHeaders(r.Header(), lang)
			stream, err := connect.NewClient[quernv1.GrainServiceWatchRequest, quernv1.GrainServiceWatchResponse](web, base+quernv1connect.GrainServiceWatchProcedure).CallServerStream(ctx, r)
			if err != nil {
				return "", err
			}
			if !stream.Receive() {
				return result("", stream.Err())
			}
			return textOf(stream.Msg().GetReply())
		},
	}
}

// frame returns a frame that holds one call in the given form.
func (v visitor) frame(form, method, key, lang string) *quernv1.GrainServiceStreamRequest {
	request, _ := proto.Marshal(forgedCommand(method, key))
	f := &quernv1.GrainServiceStreamRequest{Token: v.token, Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: quernv1.GrainService_Write_FullMethodName}}}
	switch form {
	case "operation":
		f.Operations = []*quernv1.StreamOperation{{Id: 1, Method: 1, Request: request, Info: forgedInfo(lang)}}
	case "batch":
		var w wire.BatchWriter
		w.SetInfo(forgedInfo(lang))
		w.Add(&wire.Command{Hash: uint16(keyspace.Shard(key, keyspace.MaxShards)), Method: 1})
		b := w.Append(nil, &wire.Batch{ID: 1}, wire.BatchRequestBytes(len(request)))
		_ = proto.UnmarshalOptions{Merge: true}.Unmarshal(wire.AppendBatchRequest(b, request), f)
	}
	return f
}

// exchange sends a frame on a new dedicated connection, and returns the reply to the frame's call.
func (v visitor) exchange(ctx context.Context, n *quern.Node, f *quernv1.GrainServiceStreamRequest) (string, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", n.GRPCAddr())
	if err != nil {
		return "", err
	}
	if config := v.tls.Clone(); config != nil {
		config.NextProtos = []string{wire.ALPN}
		conn = tls.Client(conn, config)
	}
	stream, err := wire.Dial(ctx, conn, time.Minute, wire.ConnConfig{MaxFrame: 1 << 20})
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, stream.Close)
	b, _ := proto.Marshal(f)
	if err := stream.Send(b); err != nil {
		return "", err
	}
	return firstReply(func() (*quernv1.GrainServiceStreamResponse, error) {
		b, err := stream.Recv()
		if err != nil {
			return nil, err
		}
		frame := new(quernv1.GrainServiceStreamResponse)
		return frame, proto.Unmarshal(b, frame)
	})
}

// firstReply reads frames until the only call on a stream has been answered.
func firstReply(next func() (*quernv1.GrainServiceStreamResponse, error)) (string, error) {
	for {
		f, err := next()
		if err != nil {
			return "", err
		}
		for _, b := range f.GetBatches() {
			if len(b.GetErrors()) > 0 {
				f.Replies = append(f.Replies, &quernv1.StreamReply{Error: b.GetErrors()[0].GetError()})
			} else if len(b.GetLater()) == 0 {
				f.Replies = append(f.Replies, &quernv1.StreamReply{Reply: b.GetReplies()[0]})
			}
		}
		for _, r := range f.GetReplies() {
			if reason, failed := failure.ParseReason(r.GetError().GetReason()); failed {
				return "", failure.New(reason, "%s", r.GetError().GetMessage())
			}
			var reply quernv1.GrainReply
			if err := proto.Unmarshal(r.GetReply(), &reply); err != nil {
				return "", err
			}
			return textOf(reply.GetReply())
		}
	}
}

// text is the request and the reply of all methods of test.Witness.
type text = wrapperspb.StringValue

func textOf(encoded []byte) (string, error) {
	var reply text
	err := proto.Unmarshal(encoded, &reply)
	return reply.GetValue(), err
}
