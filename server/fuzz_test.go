package server_test

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/text/textfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// lastRequest is a backend that records the last request that it received.
type lastRequest struct {
	fake
	got *quernv1.CounterServiceAddRequest
}

func (l *lastRequest) Invoke(_ context.Context, op *handles.Operation) error {
	l.got = op.Request.(*quernv1.CounterServiceAddRequest)
	return nil
}

// check compares the request that the backend received with the result of an independent decoder.
func (l *lastRequest) check(t *testing.T, want *quernv1.CounterServiceAddRequest, decodes bool) {
	t.Helper()
	switch {
	case decodes && (l.got == nil || !proto.Equal(l.got, want)):
		t.Errorf("the backend got %v, not %v", l.got, want)
	case !decodes && l.got != nil:
		t.Errorf("the backend got %v from what does not decode", l.got)
	}
}

// FuzzJSONRequest checks that a JSON body is either rejected with status 400 or reaches the
// backend unchanged.
func FuzzJSONRequest(f *testing.F) {
	for _, seed := range []string{
		`{"key":"page:42","delta":"1"}`, `{"key":"k","idempotency_key":"i","saturate":true,"min":-1,"max":"9"}`,
		`{"delta":1e3}`, `{"key":"\u0000"}`, `{"nope":1}`, `{"key":"a","key":"b"}`, `[]`, `{`, ``, `null`, "{\"key\":\"\xff\"}",
	} {
		f.Add([]byte(seed))
	}
	b := &lastRequest{}
	s := start(f, b, func(c *server.Config) { c.Listen = "" })
	transport := &http.Transport{}
	f.Cleanup(transport.CloseIdleConnections)
	f.Fuzz(func(t *testing.T, body []byte) {
		b.got = nil
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+s.HTTPAddr()+addPath, strings.NewReader(string(body)))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		resp, err := transport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		var want quernv1.CounterServiceAddRequest
		text, err := textfile.UTF8(body)
		decodes := err == nil && protojson.Unmarshal(text, &want) == nil
		if bytes.Contains(text, []byte("null")) && resp.StatusCode == http.StatusBadRequest {
			decodes = false // protojson takes any null for an absent field
		}
		if decodes != (resp.StatusCode == http.StatusOK) || !decodes && resp.StatusCode != http.StatusBadRequest {
			t.Errorf("decodes: %v, but the answer is %s", decodes, resp.Status)
		}
		b.check(t, &want, decodes)
	})
}

// FuzzTextOfEntries stores arbitrary text in a map entry, and checks that the entry's value is
// exactly that text. It also sends arbitrary request bodies.
func FuzzTextOfEntries(f *testing.F) {
	f.Add(`{"text":"a","value":null}`, "<\"ä\u2028\x00>")
	f.Add(`{"text":"a","text":[{}]}`, "")
	f.Add(`{"guard":{"text":1},"text":"a",}`, "\xff")
	b := &asked{}
	s := start(f, b, func(c *server.Config) { c.Listen = "" })
	f.Fuzz(func(t *testing.T, body, text string) {
		if r := post(t, s, putPath, body); r.code != 200 && r.code != 400 {
			t.Errorf("got %d %s", r.code, r.body)
		}
		text = strings.ToValidUTF8(text, "")
		quoted, err := json.Marshal(text)
		if err != nil {
			t.Fatal(err)
		}
		r := post(t, s, putPath, `{"text":`+string(quoted)+`}`)
		if q, ok := b.request.(*quernv1.MapServicePutRequest); r.code != 200 || !ok || string(q.GetValue()) != text {
			t.Errorf("%q became %v: %d %s", text, b.request, r.code, r.body)
		}
	})
}

// FuzzProtobufRequest is like FuzzJSONRequest for a protobuf message over gRPC.
func FuzzProtobufRequest(f *testing.F) {
	for _, m := range []*quernv1.CounterServiceAddRequest{
		{}, {Key: "page:42", Delta: proto.Int64(-1)}, {Key: "k", IdempotencyKey: "i", Min: proto.Int64(0), Saturate: true},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte("\x0a\x01\xff"))
	f.Add([]byte("\xff\xff\xff"))
	b := &lastRequest{}
	s := start(f, b, func(c *server.Config) { c.HTTP = "" })
	conn := plain(f, s.GRPCAddr())
	f.Fuzz(func(t *testing.T, message []byte) {
		b.got = nil
		var reply []byte
		err := conn.Invoke(t.Context(), addPath, &message, &reply, grpc.ForceCodec(raw{}))
		var want quernv1.CounterServiceAddRequest
		decodes := proto.Unmarshal(message, &want) == nil
		if code := status.Code(err); decodes != (code == codes.OK) || !decodes && code != codes.Internal {
			t.Errorf("decodes: %v, but the answer is %v", decodes, err)
		}
		b.check(t, &want, decodes)
	})
}

// This codec passes bytes through unchanged.
type raw struct{}

var _ encoding.Codec = raw{}

func (raw) Name() string                       { return "proto" }
func (raw) Marshal(v any) ([]byte, error)      { return *v.(*[]byte), nil }
func (raw) Unmarshal(data []byte, v any) error { *v.(*[]byte) = data; return nil }
