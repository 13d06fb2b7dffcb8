package mapentry

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Bind implements kind.Binder.
func (Kind) Bind(command proto.Message) kind.Bound {
	if _, ok := command.(*quernv1.MapServicePutRequest); ok {
		return new(boundPut)
	}
	return nil
}

// boundPut is the method Put, with memory for the optional fields of its request.
type boundPut struct {
	version uint64
	ttl     durationpb.Duration
}

// Apply implements kind.Bound.
func (b *boundPut) Apply(s kind.State, t *kind.Turn, request []byte, reply *[]byte) (bool, error) {
	var q quernv1.MapServicePutRequest
	f := codec.FieldsOf(request)
	if f.At(4, codec.Bytes) {
		q.Value = f.Bytes()
	}
	if f.At(5, codec.Varint) {
		b.version, q.IfVersion = f.Varint(), &b.version
	}
	q.IfAbsent = f.At(6, codec.Varint) && f.Varint() != 0
	var invalid error
	if f.At(7, codec.Bytes) {
		q.Ttl, invalid = &b.ttl, proto.Unmarshal(f.Bytes(), &b.ttl)
	}
	e, ok := s.(*entry)
	if !ok || invalid != nil || !f.Done() {
		return false, kind.ErrDeferred
	}
	var a quernv1.MapServicePutResponse
	changed, err := e.put(t, &q, &a)
	*reply = kind.AppendUint(kind.AppendUint(*reply, 1, a.GetVersion()), 2, protowire.EncodeBool(a.GetFound()))
	return changed, err
}
