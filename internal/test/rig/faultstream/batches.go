package faultstream

import (
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// operations splits a batch into equivalent single operations, so that they can be replayed
// individually.
func (r *record) operations(b *quernv1.StreamBatch) []*quernv1.StreamOperation {
	all := make([]*quernv1.StreamOperation, len(b.GetRequests()))
	number := b.GetNumber()
	for i, request := range b.GetRequests() {
		o := &quernv1.StreamOperation{Id: b.GetId(), Method: b.GetMethods()[min(i, len(b.GetMethods())-1)], Request: request, TimeoutMs: b.GetTimeoutMs()}
		if b.GetNumber() != 0 && r.writes[o.GetMethod()] {
			o.Number, o.Settled, o.SettledOther = number, b.GetSettled(), b.GetSettledOther()
			number++
		}
		all[i] = o
	}
	return all
}

// changes reports whether a procedure is a write.
func changes(procedure string) bool {
	return !strings.HasSuffix(procedure, "/Get") && !strings.HasSuffix(procedure, "/Read")
}

// Batch implements wire.ResponseVisitor.
func (v *answers) Batch(encoded []byte) error {
	var reply wire.BatchReply
	if err := wire.ReadBatchReply(encoded, &reply); err != nil {
		return err
	}
	errs := make(map[int]*failure.Error)
	for _, e := range reply.Errors {
		errs[e.Part] = e.Err
	}
	for place := range reply.Replies {
		if !slices.Contains(reply.Later, uint32(place)) {
			v.record.ended(reply.ID, place, errs[place])
		}
	}
	return nil
}
