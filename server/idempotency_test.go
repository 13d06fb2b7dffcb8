package server_test

import (
	"testing"

	"google.golang.org/grpc/metadata"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// idempotencyKey returns the key of the last request.
func (a *asked) idempotencyKey() string {
	if q, ok := a.request.(interface{ GetIdempotencyKey() string }); ok {
		return q.GetIdempotencyKey()
	}
	return ""
}

func TestBuiltInServicesTakeTheIdempotencyKeyFromTheHeader(t *testing.T) {
	t.Parallel()
	const keyed = `{"key":"k","idempotencyKey":"a"}`
	b := &asked{}
	s := start(t, b)
	for _, path := range []string{addPath, putPath, commitPath, "/quern.v1.LockService/Release"} {
		for _, test := range []struct{ body, header string }{
			{`{"key":"k"}`, "a"},
			{keyed, "a"},
			{keyed, ""},
			{keyed, "b"}, // the JavaScript module adds a random header to every request
		} {
			if r := post(t, s, path, test.body, "Idempotency-Key", test.header); r.code != 200 || b.idempotencyKey() != "a" {
				t.Errorf("%s, %v: got %d %s after %v", path, test, r.code, r.body, b.request)
			}
		}
	}
	if r := post(t, s, "/quern.v1.CounterService/Get", `{"key":"k"}`, "Idempotency-Key", "a"); r.code != 200 {
		t.Errorf("a read gets %d %s", r.code, r.body)
	}

	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", "c")
	_, err := quernv1.NewCounterServiceClient(plain(t, s.GRPCAddr())).Add(ctx, &quernv1.CounterServiceAddRequest{Key: "k"})
	if err != nil || b.idempotencyKey() != "c" {
		t.Errorf("over gRPC: got %v after %v", err, b.request)
	}
}
