package record

import (
	"bytes"
	"encoding/binary"
	"errors"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// The tables of indexes.
const (
	TableIndex   = 'i'
	TableMarker  = 'j'
	TableLineage = storage.LineageKey
)

// MarkerKey returns the key of a kind's marker.
func MarkerKey(kind string) []byte { return AppendKindPrefix(nil, TableMarker, kind) }

// AppendIndexPrefix appends the prefix that the keys of all entries of an index share.
func AppendIndexPrefix(b []byte, of, index string) []byte {
	return kind.AppendIndexName(AppendKindPrefix(b, TableIndex, of), index)
}

// AppendIndexKey appends the key of one of a grain's [kind.IndexEntries].
func AppendIndexKey(b []byte, of string, entry []byte, key string) []byte {
	return append(append(AppendKindPrefix(b, TableIndex, of), entry...), key...)
}

// AppendChangeKey appends the key of a grain's entry in the index [kind.Changes].
func AppendChangeKey(b []byte, of string, number uint64, key string) []byte {
	return append(binary.BigEndian.AppendUint64(AppendIndexPrefix(b, of, kind.Changes), number), key...)
}

// StateHeader is what the runtime stores in front of a state. It lists the grain's index entries, so they
// can be removed without the code that has computed them.
//
// A header is the byte 0, a length as a uvarint, and the fields in the protobuf wire format. No
// protobuf message starts with that byte, so earlier releases reject the record.
type StateHeader struct {
	Entries kind.IndexEntries
	// Change is the number of the grain's latest change, or 0 if the grain is not tracked.
	Change uint64
	// Expires is set if a tracked grain has been deleted, and is the time at which the grain stops being
	// tracked, in Unix milliseconds.
	Expires int64
	// Hold is the grain's encoded storev1.Hold, or nil. Promised lists the entries that the grain has if
	// that hold commits. The index has them in advance, because the transaction may be acknowledged first.
	Hold     []byte
	Promised kind.IndexEntries
}

const (
	headerEntries  = 1
	headerChange   = 2
	headerExpires  = 3
	headerHold     = 4
	headerPromised = 5
)

// IsZero reports whether the header is empty. An empty header is not stored.
func (e *StateHeader) IsZero() bool { return len(e.Entries) == 0 && e.Change == 0 && e.Hold == nil }

// Clone returns a copy that shares no memory with e.
func (e *StateHeader) Clone() StateHeader {
	c := *e
	c.Entries = bytes.Clone(e.Entries)
	c.Hold = bytes.Clone(e.Hold)
	c.Promised = bytes.Clone(e.Promised)
	return c
}

// Append appends the header, unless it is empty.
func (e *StateHeader) Append(b []byte) []byte {
	if e.IsZero() {
		return b
	}
	size := sizeBytes(e.Entries) + sizeUint(e.Change) + sizeUint(uint64(e.Expires)) + sizeBytes(e.Hold) + sizeBytes(e.Promised)
	b = binary.AppendUvarint(append(b, 0), uint64(size))
	b = appendBytes(b, headerEntries, e.Entries)
	b = kind.AppendUint(b, headerChange, e.Change)
	b = kind.AppendUint(b, headerExpires, uint64(e.Expires))
	b = appendBytes(b, headerHold, e.Hold)
	return appendBytes(b, headerPromised, e.Promised)
}

// appendBytes appends a field, unless it is empty.
func appendBytes(b []byte, field protowire.Number, v []byte) []byte {
	if len(v) == 0 {
		return b
	}
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), v)
}

// sizeBytes returns the number of bytes that appendBytes appends.
func sizeBytes(v []byte) int {
	if len(v) == 0 {
		return 0
	}
	return tagBytes + protowire.SizeBytes(len(v))
}

// sizeUint returns the number of bytes that kind.AppendUint appends.
func sizeUint(v uint64) int {
	if v == 0 {
		return 0
	}
	return tagBytes + protowire.SizeVarint(v)
}

var (
	errHeader       = errors.New("actors: malformed state header")
	errHeaderTooNew = failure.New(failure.StateTooNew, "was stored by a later release of Quern; retry after the node is upgraded")
)

// CutHeader splits the record of a state into its header and the rest. Both share memory with the
// record. It fails with STATE_TOO_NEW if the header has an unknown field.
func CutHeader(record []byte) (e StateHeader, rest []byte, err error) {
	if len(record) == 0 || record[0] != 0 {
		return StateHeader{}, record, nil
	}
	fields, rest, ok := CutName(record[1:])
	ok = ok && kind.EachField(fields, func(field protowire.Number, v uint64, b []byte) bool {
		switch field {
		case headerEntries:
			e.Entries = b
		case headerChange:
			e.Change = v
		case headerExpires:
			e.Expires = int64(v)
		case headerHold:
			e.Hold = b
		case headerPromised:
			e.Promised = b
		default:
			err = errHeaderTooNew
		}
		return true
	})
	if !ok {
		return StateHeader{}, nil, errHeader
	}
	return e, rest, err
}

// WithoutHeader returns the rest of a state's record. It returns the whole record if the header
// cannot be read, so that the state counts as unreadable.
func WithoutHeader(record []byte) []byte {
	if _, rest, err := CutHeader(record); err == nil {
		return rest
	}
	return record
}

// FindMarked returns what a marker says about an index, whatever its version, or nil.
func FindMarked(m *storev1.Marker, index kind.Index) *storev1.MarkedIndex {
	for _, marked := range m.GetIndexes() {
		if marked.GetName() == index.Name && marked.GetValueType() == string(index.Type) {
			return marked
		}
	}
	return nil
}
