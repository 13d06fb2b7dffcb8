package replicated

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// A raft log entry starts with a header that gives the entry's kind and proposer:
//
//	0  1  'C' for a commit, 'J' for a commit that has joints, 'R' for a raise
//	1  8  origin: a random number that identifies the proposing process
//	9  8  number of the proposal within that process
//
// A commit continues with batches (see package payload), and a raise with requests. All numbers
// are little endian. Raft's own entries, which are empty or change the membership, do not have
// this header.
//
// In a commit that has joints, a byte precedes each batch. It is 1 if the next batch belongs to the same
// joint, and otherwise 0.
const (
	kindCommit = 'C'
	kindJoints = 'J'
	kindRaise  = 'R'

	headerSize = 1 + 8 + 8
	raiseSize  = 4 + 8 + 8 + 16
)

// errEntry means that this release cannot decode an entry.
var errEntry = errors.New("replicated: log entry is malformed or was written by a newer release")

// header is the start of an entry.
type header struct {
	kind           byte
	origin, number uint64
}

func (h header) append(b []byte) []byte {
	b = append(b, h.kind)
	b = binary.LittleEndian.AppendUint64(b, h.origin)
	return binary.LittleEndian.AppendUint64(b, h.number)
}

// cutHeader splits an entry into its header and its body.
func cutHeader(b []byte) (h header, body []byte, err error) {
	if len(b) < headerSize || (b[0] != kindCommit && b[0] != kindJoints && b[0] != kindRaise) {
		return h, nil, errEntry
	}
	h.kind = b[0]
	h.origin = binary.LittleEndian.Uint64(b[1:])
	h.number = binary.LittleEndian.Uint64(b[9:])
	return h, b[headerSize:], nil
}

// encodeCommit returns the entry for some batches, whose size is at most the given one.
func encodeCommit(batches []storage.Batch, size int) []byte {
	h := header{kind: kindCommit}
	if slices.ContainsFunc(batches, func(b storage.Batch) bool { return b.Joint != 0 }) {
		h.kind = kindJoints
	}
	data := h.append(make([]byte, 0, size))
	for i := range batches {
		if h.kind == kindJoints {
			var continues byte
			if joint := batches[i].Joint; joint != 0 && i+1 < len(batches) && batches[i+1].Joint == joint {
				continues = 1
			}
			data = append(data, continues)
		}
		data = payload.AppendBatch(data, &batches[i])
	}
	return data
}

// cutBatch decodes the first batch in the body of a commit. The result continues is set if the next batch
// belongs to the same joint.
func cutBatch(kind byte, body []byte) (b payload.Batch, continues bool, rest []byte, err error) {
	if kind == kindJoints {
		if len(body) == 0 || body[0] > 1 {
			return b, false, nil, errEntry
		}
		continues, body = body[0] == 1, body[1:]
	}
	b, rest, ok := payload.CutBatch(body)
	if !ok || (continues && len(rest) == 0) {
		return b, false, nil, errEntry
	}
	return b, continues, rest, nil
}

// appendRaise appends the fields Shard (4 bytes), Epoch (8), From (8) and Incarnation (16).
func appendRaise(b []byte, r *storage.Raise) []byte {
	b = binary.LittleEndian.AppendUint32(b, r.Shard)
	b = binary.LittleEndian.AppendUint64(b, r.Epoch)
	b = binary.LittleEndian.AppendUint64(b, r.From)
	return append(b, r.Incarnation[:]...)
}

func cutRaise(b []byte) (r storage.Raise, rest []byte, err error) {
	if len(b) < raiseSize {
		return r, nil, errEntry
	}
	r.Shard = binary.LittleEndian.Uint32(b)
	r.Epoch = binary.LittleEndian.Uint64(b[4:])
	r.From = binary.LittleEndian.Uint64(b[12:])
	copy(r.Incarnation[:], b[20:])
	return r, b[raiseSize:], nil
}

// errShard returns the error for a shard that does not exist.
func errShard(shard, shards uint32) error {
	return fmt.Errorf("%w: shard %d, shard count %d", ErrShard, shard, shards)
}
