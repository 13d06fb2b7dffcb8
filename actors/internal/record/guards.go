package record

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// MaxMarks is the number of locks whose fencing tokens a grain can remember.
const MaxMarks = 16

// Mark is the highest fencing token of one lock that a grain has seen.
type Mark struct {
	Lock  string
	Token uint64
	// Used is the approximate time of the last write under the lock, in Unix milliseconds.
	Used int64
}

// Field numbers of GuardRecord and GuardMark.
const (
	fieldMarks = 1

	fieldMarkLock  = 1
	fieldMarkToken = 2
	fieldMarkUsed  = 3
)

var errMarks = errors.New("actors: guard record has an invalid mark, a duplicate mark or too many marks")

// AppendMarks appends a GuardRecord. It does not use package proto, so that encoding cannot fail.
func AppendMarks(b []byte, marks []Mark) []byte {
	for i := range marks {
		m := &marks[i]
		used := uint64(m.Used)
		size := sizeString(m.Lock) + tagBytes + protowire.SizeVarint(m.Token)
		if used != 0 {
			size += tagBytes + protowire.SizeVarint(used)
		}
		b = protowire.AppendTag(b, fieldMarks, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(size))
		b = appendString(b, fieldMarkLock, m.Lock)
		b = appendUint(b, fieldMarkToken, m.Token)
		if used != 0 {
			b = appendUint(b, fieldMarkUsed, used)
		}
	}
	return b
}

// DecodeMarks decodes a GuardRecord. An empty record has no marks.
func DecodeMarks(b []byte) ([]Mark, error) {
	var r storev1.GuardRecord
	if err := proto.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("actors: guard record: %w", err)
	}
	var marks []Mark
	for _, m := range r.GetMarks() {
		duplicate := slices.ContainsFunc(marks, func(earlier Mark) bool { return earlier.Lock == m.GetLock() })
		if m.GetLock() == "" || m.GetToken() == 0 || m.GetUsedAtMs() < 0 || duplicate || len(marks) == MaxMarks {
			return nil, errMarks
		}
		marks = append(marks, Mark{Lock: m.GetLock(), Token: m.GetToken(), Used: m.GetUsedAtMs()})
	}
	return marks, nil
}
