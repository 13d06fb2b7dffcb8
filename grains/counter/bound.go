package counter

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Bind implements kind.Binder.
func (Kind) Bind(command proto.Message) kind.Bound {
	if _, ok := command.(*quernv1.CounterServiceAddRequest); ok {
		return new(boundAdd)
	}
	return nil
}

// boundAdd is the method Add, with memory for the optional fields of its request.
type boundAdd struct {
	delta, low, high int64
	ttl              durationpb.Duration
}

// Apply implements kind.Bound.
func (b *boundAdd) Apply(s kind.State, t *kind.Turn, request []byte, reply *[]byte) (bool, error) {
	var q quernv1.CounterServiceAddRequest
	f := codec.FieldsOf(request)
	if f.At(4, codec.Varint) {
		b.delta, q.Delta = int64(f.Varint()), &b.delta
	}
	if f.At(5, codec.Varint) {
		b.low, q.Min = int64(f.Varint()), &b.low
	}
	if f.At(6, codec.Varint) {
		b.high, q.Max = int64(f.Varint()), &b.high
	}
	q.Saturate = f.At(7, codec.Varint) && f.Varint() != 0
	var invalid error
	if f.At(8, codec.Bytes) {
		q.Ttl, invalid = &b.ttl, proto.Unmarshal(f.Bytes(), &b.ttl)
	}
	c, ok := s.(*counter)
	if !ok || invalid != nil || !f.Done() {
		return false, kind.ErrDeferred
	}
	var a quernv1.CounterServiceAddResponse
	changed, err := c.add(t, &q, &a)
	*reply = kind.AppendUint(kind.AppendUint(*reply, 1, uint64(a.GetValue())), 2, uint64(a.GetApplied()))
	return changed, err
}
