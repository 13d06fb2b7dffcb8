package wire

import (
	"errors"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
)

// The fields of StreamBatch.
const (
	batchID       = 1
	batchShard    = 2
	batchNumber   = 3
	batchSettled  = 4
	batchOther    = 5
	batchTimeout  = 6
	batchMethods  = 7
	batchRequests = 8
	batchSession  = 9
	batchHops     = 10
)

// MaxBatch is the maximum number of requests in a batch.
const MaxBatch = 1024

// errBatch reports a batch or batch reply whose fields are inconsistent.
var errBatch = errors.New("missing ID, no entries, too many entries, or lists of inconsistent length")

// Batch is a decoded StreamBatch. Its requests alias the frame.
type Batch struct {
	ID                            uint64
	Shard                         uint32
	Number, Settled, SettledOther uint64
	TimeoutMS                     uint32
	// Methods holds either one method reference for all requests or one per request.
	Methods  []uint32
	Requests [][]byte
	// Session and Hops have the same meaning as in Operation.
	Session, Hops uint32
}

// BeginBatchRequest starts a request within a batch. Call [End] to finish the request.
func BeginBatchRequest(b []byte) (_ []byte, start int) { return begin(b, batchRequests) }

// End finishes a nested message. The argument start is the offset that the matching Begin function
// returned.
func End(b []byte, start int) []byte { return end(b, start) }

// EndAhead is like End for a message whose last bytes have not been appended yet. The last
// argument is the exact number of bytes that the caller will still append. Writing the length
// first avoids shifting those bytes.
func EndAhead(b []byte, start, more int) []byte { return endAhead(b, start, more) }

// AppendBatch appends the header of a batch. The caller then appends each request between
// BeginBatchRequest and End, and finishes the batch with another End.
func AppendBatch(b []byte, in *Batch) (_ []byte, start int) {
	b, start = begin(b, requestBatches)
	b = appendUint(b, batchID, in.ID)
	b = appendUint(b, batchShard, uint64(in.Shard))
	b = appendUint(b, batchNumber, in.Number)
	b = appendUint(b, batchSettled, in.Settled)
	b = appendUint(b, batchOther, in.SettledOther)
	b = appendUint(b, batchTimeout, uint64(in.TimeoutMS))
	if in.Hops > 0 {
		b = appendUint(b, batchSession, uint64(in.Session))
		b = appendUint(b, batchHops, uint64(in.Hops))
	}
	b, methods := begin(b, batchMethods)
	for _, ref := range in.Methods {
		b = protowire.AppendVarint(b, uint64(ref))
	}
	return end(b, methods), start
}

// ReadBatch decodes b into a batch, reusing the batch's slices. The result aliases b.
func ReadBatch(b []byte, into *Batch) error {
	*into = Batch{Methods: into.Methods[:0], Requests: into.Requests[:0]}
	c := cursor{rest: into.readCommon(b)}
	for c.next() {
		switch c.tag {
		case batchRequests<<3 | message:
			if len(into.Requests) == MaxBatch {
				return malformed("batch", errBatch)
			}
			into.Requests = append(into.Requests, c.value)
		case batchID<<3 | varint:
			into.ID = c.number
		case batchShard<<3 | varint:
			into.Shard = uint32(c.number) //nolint:gosec // converts as proto.Unmarshal does
		case batchNumber<<3 | varint:
			into.Number = c.number
		case batchSettled<<3 | varint:
			into.Settled = c.number
		case batchOther<<3 | varint:
			into.SettledOther = c.number
		case batchTimeout<<3 | varint:
			into.TimeoutMS = uint32(c.number) //nolint:gosec // converts as proto.Unmarshal does
		case batchSession<<3 | varint:
			into.Session = uint32(c.number) //nolint:gosec // converts as proto.Unmarshal does
		case batchHops<<3 | varint:
			into.Hops = uint32(c.number) //nolint:gosec // converts as proto.Unmarshal does
		case batchMethods<<3 | varint:
			into.Methods = append(into.Methods, uint32(c.number)) //nolint:gosec // converts as proto.Unmarshal does
		case batchMethods<<3 | message:
			err := eachVarint(c.value, "batch method list", func(ref uint64) error {
				into.Methods = append(into.Methods, uint32(ref)) //nolint:gosec // converts as proto.Unmarshal does
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	if n := len(into.Methods); c.err == nil && (into.ID == 0 || len(into.Requests) == 0 || n != 1 && n != len(into.Requests)) {
		return malformed("batch", errBatch)
	}
	return c.err
}

// readCommon is the fast path of ReadBatch. readCommon decodes b for as long as the fields are in
// the order that AppendBatch writes for a single method, and returns the remaining bytes. If a
// field occurs again in the remaining bytes, the later value wins.
func (in *Batch) readCommon(b []byte) []byte {
	var shard, timeout uint64
	for field, to := range [...]*uint64{&in.ID, &shard, &in.Number, &in.Settled, &in.SettledOther, &timeout} {
		if v, n := shortUint(b, byte(field+1)); n > 0 {
			*to, b = v, b[n:]
		}
	}
	in.Shard, in.TimeoutMS = uint32(shard), uint32(timeout)
	if len(b) > 3 && b[0] == batchMethods<<3|byte(message) && b[1] == 1 && b[2] < 1<<7 {
		in.Methods, b = append(in.Methods, uint32(b[2])), b[3:]
	}
	return b
}

// The fields of StreamBatchReply.
const (
	batchReplyID      = 1
	batchReplyReplies = 2
	batchReplyErrors  = 3
	batchReplyLater   = 4
)

// BeginBatchReply starts the reply to a batch. The caller then appends each reply between
// BeginReply and End, then the errors and the indexes of deferred operations, and finishes with
// another End.
func BeginBatchReply(b []byte, id uint64) (_ []byte, start int) {
	b, start = begin(b, responseBatches)
	return appendUint(b, batchReplyID, id), start
}

// BeginReply starts the reply to the next operation of a batch.
func BeginReply(b []byte) (_ []byte, start int) { return begin(b, batchReplyReplies) }

// AppendBatchError appends the error of the operation at the given index.
func AppendBatchError(b []byte, index int, e *failure.Error) []byte {
	b, start := begin(b, batchReplyErrors)
	b = appendUint(b, partErrorPart, uint64(index)) //nolint:gosec // not negative
	return end(appendError(b, partErrorError, e), start)
}

// AppendLater marks the operation at the given index as deferred: its reply is sent separately.
func AppendLater(b []byte, index uint32) []byte {
	return protowire.AppendVarint(appendTag(b, batchReplyLater, protowire.VarintType), uint64(index))
}

// BatchReply is a decoded StreamBatchReply. The reply to operation i is Replies[i], unless i
// appears in the field Errors or the field Later.
type BatchReply struct {
	ID      uint64
	Replies [][]byte
	Errors  []PartError
	Later   []uint32
}

// ReadBatchReply decodes b into a batch reply, reusing the reply's slices. The result aliases b.
func ReadBatchReply(b []byte, into *BatchReply) error {
	*into = BatchReply{Replies: into.Replies[:0], Errors: into.Errors[:0], Later: into.Later[:0]}
	later := func(index uint64) error {
		into.Later = append(into.Later, uint32(index)) //nolint:gosec // converts as proto.Unmarshal does
		return nil
	}
	c := cursor{rest: b}
	for c.next() {
		var err error
		switch c.tag {
		case batchReplyReplies<<3 | message:
			if len(into.Replies) == MaxBatch {
				return malformed("batch reply", errBatch)
			}
			into.Replies = append(into.Replies, c.value)
		case batchReplyID<<3 | varint:
			into.ID = c.number
		case batchReplyErrors<<3 | message:
			var e PartError
			e, err = readPartError(c.value)
			into.Errors = append(into.Errors, e)
		case batchReplyLater<<3 | varint:
			err = later(c.number)
		case batchReplyLater<<3 | message:
			err = eachVarint(c.value, "batch index list", later)
		}
		if err != nil {
			return err
		}
	}
	if c.err != nil {
		return c.err
	}
	for _, e := range into.Errors {
		if e.Part >= len(into.Replies) {
			return malformed("batch reply", errBatch)
		}
	}
	for _, index := range into.Later {
		if int(index) >= len(into.Replies) {
			return malformed("batch reply", errBatch)
		}
	}
	return nil
}
