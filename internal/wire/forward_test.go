package wire_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// refusals collects the failures in a frame.
type refusals struct {
	responses

	all []*failure.Error
}

func (r *refusals) Reply(_ uint64, _ uint32, _ []byte, e *failure.Error) error {
	r.all = append(r.all, e)
	return nil
}

// TestOwnerTravels checks that an error carries the shard's owner, and that a reply written by
// AppendRawReply decodes like any other reply.
func TestOwnerTravels(t *testing.T) {
	t.Parallel()
	o := failure.Owner{Shard: 3, Node: "n1", Addr: "10.0.0.1:7411", Epoch: 1<<64 - 1}
	bad := o
	bad.Node = "\xff"
	b := wire.AppendFailure(nil, 1, 0, &failure.Error{Reason: failure.NotOwner, Message: "no", Owner: &o})
	b = wire.AppendFailure(b, 2, 0, &failure.Error{Reason: failure.NotOwner, Message: "no", Owner: &bad})
	raw, err := proto.Marshal(&quernv1.CounterServiceAddResponse{Value: 7})
	if err != nil {
		t.Fatal(err)
	}
	b = wire.AppendRawReply(wire.AppendRawReply(b, 3, 0, raw), 4, 0, nil)
	var r refusals
	if err := wire.ReadResponse(b, &r); err != nil || len(r.all) != 4 {
		t.Fatal(err, r.all)
	}
	if got := r.all[0]; got.Owner == nil || *got.Owner != o {
		t.Errorf("got %v", got)
	}
	if got := r.all[1]; got.Reason != failure.NotOwner || got.Owner != nil {
		t.Errorf("got %v", got)
	}
	var m quernv1.GrainServiceStreamResponse
	if err := proto.Unmarshal(b, &m); err != nil || len(m.GetReplies()) != 4 || string(m.GetReplies()[2].GetReply()) != string(raw) {
		t.Errorf("%v, %v", &m, err)
	}
}
