package codec

import (
	"bytes"
	"slices"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TransactionDecoder decodes the requests of transactions, and reuses its memory. The zero value is ready for use.
type TransactionDecoder struct {
	calls      []callOperation
	operations []*quernv1.TransactionOperation
}

// callOperation has the messages of an operation that calls a user-defined kind.
type callOperation struct {
	operation quernv1.TransactionOperation
	link      quernv1.TransactionOperation_Call
	call      quernv1.TransactionCall
}

// maxReused limits the operations whose memory a TransactionDecoder keeps.
const maxReused = 32

// Decode has the same result as proto.Unmarshal, and does not retain encoded. It is much faster for the usual request,
// which has only calls, and no guards. The message is valid until the next call of Decode. Its strings and bytes stay
// valid, and must not be changed.
func (d *TransactionDecoder) Decode(encoded []byte, into *quernv1.TransactionServiceCommitRequest) error {
	into.Reset()
	if d.decodeCalls(encoded, into) {
		return nil
	}
	return proto.Unmarshal(encoded, into)
}

// decodeCalls reports whether a request has the usual form, with its fields in order.
func (d *TransactionDecoder) decodeCalls(encoded []byte, in *quernv1.TransactionServiceCommitRequest) bool {
	f := FieldsOf(bytes.Clone(encoded))
	if !readString(&f, 1, &in.Key) || !readString(&f, 2, &in.IdempotencyKey) {
		return false
	}
	d.calls = slices.Grow(d.calls[:0], 2) // few transactions have fewer
	for f.At(5, Bytes) && len(d.calls) < maxReused {
		d.calls = append(d.calls, callOperation{})
		if !decodeCall(f.Bytes(), &d.calls[len(d.calls)-1].call) {
			return false
		}
	}
	d.operations = slices.Grow(d.operations[:0], len(d.calls))
	for i := range d.calls {
		o := &d.calls[i]
		o.link.Call = &o.call
		o.operation.Operation = &o.link
		d.operations = append(d.operations, &o.operation)
	}
	in.Operations = d.operations
	return f.Done()
}

// decodeCall decodes a TransactionOperation, and reports whether it is a call in the usual form.
func decodeCall(operation []byte, into *quernv1.TransactionCall) bool {
	outer := FieldsOf(operation)
	if !outer.At(12, Bytes) {
		return false
	}
	f := FieldsOf(outer.Bytes())
	if !readString(&f, 1, &into.Kind) || !readString(&f, 2, &into.Key) || !readString(&f, 3, &into.Method) {
		return false
	}
	if f.At(5, Bytes) {
		into.Request = slices.Clip(f.Bytes())
	}
	into.ReadOnly = f.At(6, Varint) && f.Varint() != 0
	return f.Done() && outer.Done()
}

// readString reads a field if it is the next one. It returns false if the field is not valid UTF-8.
func readString(f *Fields, number protowire.Number, into *string) bool {
	if !f.At(number, Bytes) {
		return true
	}
	b := f.Bytes()
	*into = unsafe.String(unsafe.SliceData(b), len(b)) //nolint:gosec // the bytes never change; see Decode
	for _, c := range b {                              // this is faster than package utf8 for a short name
		if c >= utf8.RuneSelf {
			return utf8.Valid(b)
		}
	}
	return true
}
