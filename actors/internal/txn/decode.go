package txn

import (
	"bytes"
	"slices"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/values/codec"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Request is a decoded transaction whose memory is reused. The zero value is ready for use.
type Request struct {
	// Message is valid until the next call of Decode. Its strings and bytes stay valid, and must not be changed.
	Message quernv1.TransactionServiceCommitRequest

	calls      []callOperation
	operations []*quernv1.TransactionOperation
}

// callOperation has the messages of an operation that calls a user-defined kind.
type callOperation struct {
	operation quernv1.TransactionOperation
	link      quernv1.TransactionOperation_Call
	call      quernv1.TransactionCall
}

// maxReused limits the operations whose memory a Request keeps.
const maxReused = 32

// Decode has the same result as proto.Unmarshal. It takes one allocation for the usual request of the Go client, which
// has only calls, and no guards. It does not retain encoded.
func (r *Request) Decode(encoded []byte) error {
	r.Message.Reset()
	if r.decodeCalls(encoded) {
		return nil
	}
	return proto.Unmarshal(encoded, &r.Message)
}

// decodeCalls reports whether a request has the usual form, with its fields in order.
func (r *Request) decodeCalls(encoded []byte) bool {
	in, f := &r.Message, codec.FieldsOf(bytes.Clone(encoded))
	if !readString(&f, 1, &in.Key) || !readString(&f, 2, &in.IdempotencyKey) {
		return false
	}
	r.calls = r.calls[:0]
	for f.At(5, codec.Bytes) && len(r.calls) < maxReused {
		r.calls = append(r.calls, callOperation{})
		if !decodeCall(f.Bytes(), &r.calls[len(r.calls)-1].call) {
			return false
		}
	}
	r.operations = r.operations[:0]
	for i := range r.calls {
		o := &r.calls[i]
		o.link.Call = &o.call
		o.operation.Operation = &o.link
		r.operations = append(r.operations, &o.operation)
	}
	in.Operations = r.operations
	return f.Done()
}

// decodeCall decodes a TransactionOperation, and reports whether it is a call in the usual form.
func decodeCall(operation []byte, into *quernv1.TransactionCall) bool {
	outer := codec.FieldsOf(operation)
	if !outer.At(12, codec.Bytes) {
		return false
	}
	f := codec.FieldsOf(outer.Bytes())
	if !readString(&f, 1, &into.Kind) || !readString(&f, 2, &into.Key) || !readString(&f, 3, &into.Method) {
		return false
	}
	if f.At(5, codec.Bytes) {
		into.Request = slices.Clip(f.Bytes())
	}
	into.ReadOnly = f.At(6, codec.Varint) && f.Varint() != 0
	return f.Done() && outer.Done()
}

// readString reads a field if it is the next one. It returns false if the field is not valid UTF-8.
func readString(f *codec.Fields, number protowire.Number, into *string) bool {
	if !f.At(number, codec.Bytes) {
		return true
	}
	b := f.Bytes()
	*into = unsafe.String(unsafe.SliceData(b), len(b)) //nolint:gosec // the bytes never change; see Request.Message
	return utf8.Valid(b)
}
