package grains_test

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"math/big"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
)

// TestHashedText pins the text behind the stored hashes.
func TestHashedText(t *testing.T) {
	t.Parallel()
	type flat struct {
		To, Note string `json:",omitempty"`
		Cents    int64
	}
	type nested struct {
		Lines map[string]int
		At    time.Time
	}
	long := strings.Repeat("x", 5000)
	wantHash(t, 0, "0", "0")
	wantHash(t, long, `"`+long+`"`, `"`+long+`"`)
	wantHash(t, flat{To: "<b>", Cents: 5}, `{"Cents":5,"To":"<b>"}`, `{"Cents":5,"To":"<b>"}`)
	wantHash(t, flat{}, `{}`, `{}`) // nothing remains of the previous request
	wantHash(t, nested{Lines: map[string]int{"a": 0}}, `{"At":"0001-01-01T00:00:00Z"}`, `{"Lines":{"a":0}}`)
	wantHash(t, struct{ N big.Int }{*big.NewInt(5)}, `{}`, `{"N":5}`)
	wantHash(t, wrapperspb.Int64(5), "\x08\x05", "")
	wantHash(t, wrapperspb.Int64(0), "", "")
}

// requestCatcher is an invoker that only keeps the request.
type requestCatcher struct{ request proto.Message }

func (c *requestCatcher) Invoke(_ context.Context, op *handles.Operation) error {
	c.request = op.Request
	return context.Canceled
}

// wantHash checks the hash of a request, as an in-process call passes it and after it has been encoded.
func wantHash[Q any](t *testing.T, in Q, released, exact string) {
	t.Helper()
	sum := func(text string) uint64 {
		all := sha256.Sum256([]byte("K/M\x00" + text))
		return binary.BigEndian.Uint64(all[:])
	}
	m := grains.Write[Q, Q]("K", "M")
	k := grains.New("K", grains.OnWrite(m, func(*struct{ N int }, *grains.Turn, Q) (Q, error) { return in, nil }))
	want := kind.Hash{Released: sum(released), Exact: sum(exact)}
	if exact == "" { // a message
		want.Exact = 0
		k = grains.New("K", grains.OnWrite(m, func(*wrapperspb.Int64Value, *grains.Turn, Q) (Q, error) { return in, nil }))
	}
	engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{k})
	if err != nil {
		t.Fatal(err)
	}
	var caught requestCatcher
	_, _ = m.Call(t.Context(), &caught, "key", in)
	for _, request := range []proto.Message{caught.request, proto.Clone(caught.request)} {
		got, err := engines[0].(kind.Hasher).Hash(request)
		if got != want || err != nil {
			t.Errorf("%.80s as a %T: got %v, %v; want %v", released, request, got, err, want)
		}
	}
}
