package faultstream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestBatchComesAgain checks that a batch is replayed as single operations, that the batch's
// writes keep their sequence numbers, and that rejected operations are omitted.
func TestBatchComesAgain(t *testing.T) {
	t.Parallel()
	r := newRecord()
	sent, err := proto.Marshal(&quernv1.GrainServiceStreamRequest{
		Methods: []*quernv1.StreamMethod{{Ref: 1, Procedure: "/quern.v1.CounterService/Get"}, {Ref: 2, Procedure: "/quern.v1.CounterService/Add"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	var (
		w        wire.BatchWriter
		requests []byte
	)
	for i, c := range []wire.Command{{Method: 2, Number: 10}, {Method: 1}, {Method: 2, Number: 11}, {Method: 2, Number: 12}, {Method: 2, Number: 13}} {
		w.Add(&c)
		requests = wire.AppendBatchRequest(requests, []byte{'a' + byte(i)})
	}
	r.sent(append(w.Append(sent, &wire.Batch{ID: 7}, len(requests)), requests...))
	answer, reply := wire.BeginBatchReply(nil, 7)
	for range 5 {
		var at int
		answer, at = wire.BeginReply(answer)
		answer = wire.End(answer, at)
	}
	answer = wire.AppendBatchError(answer, 2, failure.New(failure.Overloaded, "not done"))
	r.answered(wire.End(wire.AppendLater(answer, 4), reply))
	for _, broken := range []bool{false, true} { // if the stream has broken, unanswered operations are replayed too
		want := []string{"a under 10", "b under 0", "d under 12"}
		if broken {
			want = append(want, "e under 13")
			r.broke()
		}
		var got []string
		for _, b := range r.again(rand.New(rand.NewPCG(1, 1))) {
			var m quernv1.GrainServiceStreamRequest
			if err := proto.Unmarshal(b, &m); err != nil {
				t.Fatal(err)
			}
			for _, o := range m.GetOperations() {
				got = append(got, fmt.Sprintf("%s under %d", o.GetRequest(), o.GetNumber()))
			}
			if len(m.GetBatches()) > 0 {
				t.Error("a batch came again")
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("broken %t: %q, want %q", broken, got, want)
		}
	}
}
