package wire

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
)

// The fields of StreamBatchReply.
const (
	batchReplyID      = 1
	batchReplyReplies = 2
	batchReplyErrors  = 3
	batchReplyLater   = 4
	batchReplyPlaces  = 5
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
	b = appendUint(b, partErrorPart, uint64(index))
	return end(appendError(b, partErrorError, e), start)
}

// AppendLater marks the operation at the given index as deferred: its reply is sent separately.
func AppendLater(b []byte, index uint32) []byte {
	return protowire.AppendVarint(appendTag(b, batchReplyLater, protowire.VarintType), uint64(index))
}

// AppendPlaces turns the reply to a batch into a partial reply. The reply has one entry for each of
// the given indexes, in the same order. There must be at least one index.
func AppendPlaces(b []byte, places []uint32) []byte {
	b, start := begin(b, batchReplyPlaces)
	for _, index := range places {
		b = protowire.AppendVarint(b, uint64(index))
	}
	return end(b, start)
}

// BatchReply is a decoded StreamBatchReply. Replies[i] is the reply to the operation at index
// Place(i) of the batch, unless that index appears in the field Errors or the field Later.
type BatchReply struct {
	ID      uint64
	Replies [][]byte
	Errors  []PartError
	Later   []uint32
	// Places is empty unless the reply is partial. Each index is below MaxBatch and appears once.
	Places []uint32
}

// Place returns the index in the batch of the operation that Replies[i] belongs to.
func (r *BatchReply) Place(i int) int {
	if len(r.Places) == 0 {
		return i
	}
	return int(r.Places[i])
}

// ReadBatchReply decodes b into a batch reply, reusing the reply's slices. The result aliases b.
func ReadBatchReply(b []byte, into *BatchReply) error {
	*into = BatchReply{Replies: into.Replies[:0], Errors: into.Errors[:0], Later: into.Later[:0], Places: into.Places[:0]}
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
		case batchReplyLater<<3 | varint, batchReplyLater<<3 | message:
			into.Later, err = c.appendIndexes(into.Later)
		case batchReplyPlaces<<3 | varint, batchReplyPlaces<<3 | message:
			into.Places, err = c.appendIndexes(into.Places)
		}
		if err != nil {
			return err
		}
	}
	if c.err == nil && !into.consistent() {
		return malformed("batch reply", errBatch)
	}
	return c.err
}

// appendIndexes appends the value of the current field, which is a number or a packed list.
func (c *cursor) appendIndexes(list []uint32) ([]uint32, error) {
	if c.tag&7 == varint {
		return append(list, uint32(c.number)), nil
	}
	err := eachVarint(c.value, "batch index list", func(index uint64) error {
		list = append(list, uint32(index))
		return nil
	})
	return list, err
}

// consistent reports whether each entry of the reply has its own index, and whether the errors and
// the deferred operations refer to those indexes.
func (r *BatchReply) consistent() bool {
	if len(r.Places) > 0 && len(r.Places) != len(r.Replies) {
		return false
	}
	var listed [MaxBatch / 64]uint64
	for _, index := range r.Places {
		if index >= MaxBatch || listed[index/64]&(1<<(index%64)) != 0 {
			return false
		}
		listed[index/64] |= 1 << (index % 64)
	}
	missing := func(index uint32) bool {
		if len(r.Places) == 0 {
			return uint64(index) >= uint64(len(r.Replies))
		}
		return index >= MaxBatch || listed[index/64]&(1<<(index%64)) == 0
	}
	return !slices.ContainsFunc(r.Later, missing) &&
		!slices.ContainsFunc(r.Errors, func(e PartError) bool { return missing(uint32(e.Part)) })
}

// Each calls answer for each entry of the reply, with the index of the operation in the batch. The
// argument e is nil unless the operation failed, and later is true if the operation is deferred.
// Each stops at the first error that answer returns.
func (r *BatchReply) Each(answer func(index int, reply []byte, e *failure.Error, later bool) error) error {
	slices.Sort(r.Later)
	slices.SortFunc(r.Errors, func(a, b PartError) int { return a.Part - b.Part })
	for i, reply := range r.Replies {
		index := r.Place(i)
		var e *failure.Error
		if at, failed := slices.BinarySearchFunc(r.Errors, index, func(e PartError, index int) int { return e.Part - index }); failed {
			e = r.Errors[at].Err
		}
		_, later := slices.BinarySearch(r.Later, uint32(index))
		if err := answer(index, reply, e, later); err != nil {
			return err
		}
	}
	return nil
}
