package kind

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The limits of tables and feeds, in bytes.
const (
	// MaxEntryKey limits the encoded key of a table's entry.
	MaxEntryKey = 1024
	// MaxEntryValue limits the encoded value of an entry.
	MaxEntryValue = 1 << 20
	// MaxWritten limits the total size of the entries that one turn writes or deletes.
	MaxWritten = 4 << 20
)

// Collection describes a table or a feed of a kind.
type Collection struct {
	Name string
	// KeyType is the type of a table's keys. It is empty for a feed.
	KeyType KeyType
}

// Keeper is a Kind whose grains can have collections. Its methods may be called concurrently.
type Keeper interface {
	Kind
	// Collections returns the collections that the kind declares. A grain may also have other
	// collections, which another version of the program has stored.
	Collections() []Collection
	// EntryToJSON returns a copy of an entry in which the value is JSON and the type is 0. It
	// returns false if the conversion would lose data.
	EntryToJSON(collection string, e Entry) (Entry, bool)
	// EntryFromJSON converts an imported entry into the form that the kind stores, and checks that
	// the kind can decode the entry. The check runs the user's code. Version 0 means the current
	// version. An entry whose type is not 0 is only checked. Any error is a *failure.Error.
	EntryFromJSON(collection string, e Entry) (Entry, error)
	// CheckEntryKey returns an error if an imported key has the right type but is still invalid.
	CheckEntryKey(collection string, key []byte) error
	// UnknownEntryField looks in the imported JSON values for a member that matches no field of
	// the collection's value type. It prefers a member that looks like a typo, and returns nil if
	// there is no unknown member.
	UnknownEntryField(collections []*quernv1.KeyCollection) *quernv1.UnknownField
}

// Entry is the stored value of one entry of a collection. Its record consists of the version, the
// type and the time, each as a uvarint, followed by the value. Version 0 is reserved for other
// layouts.
type Entry struct {
	// Version is the version of the collection's value type. The first version is 1.
	Version uint32
	// Type identifies the protobuf message in Value, as in GrainState. It is 0 if Value is JSON.
	Type uint32
	// Time is when the entry was appended to its feed, in Unix milliseconds. It is 0 in a table.
	Time  int64
	Value []byte
}

// Append appends the entry's record to b.
func (e Entry) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(e.Version))
	b = binary.AppendUvarint(b, uint64(e.Type))
	b = binary.AppendUvarint(b, uint64(e.Time))
	return append(b, e.Value...)
}

var errEntry = errors.New("the record is malformed")

// ParseEntry parses the record of an entry. The value shares memory with record.
func ParseEntry(record []byte) (Entry, error) {
	var numbers [3]uint64
	for i := range numbers {
		n, width := binary.Uvarint(record)
		if width <= 0 {
			return Entry{}, errEntry
		}
		numbers[i], record = n, record[width:]
	}
	version, typ, at := numbers[0], numbers[1], numbers[2]
	if version == 0 || version > math.MaxUint32 || typ > math.MaxUint32 || at > math.MaxInt64 {
		return Entry{}, errEntry
	}
	return Entry{Version: uint32(version), Type: uint32(typ), Time: int64(at), Value: record}, nil
}

// EntriesMark precedes the state record of a grain that has entries, even if the state is empty. EntriesMark is
// the encoding of a field that GrainState does not have, so releases that do not support
// collections fail with STATE_TOO_NEW instead of ignoring the entries. The runtime adds the mark,
// and a [Keeper] skips it.
const EntriesMark = "\x20\x01"

// CutMark returns a state record without its [EntriesMark], and reports whether it had one.
func CutMark(record []byte) (state []byte, marked bool) {
	return bytes.CutPrefix(record, []byte(EntriesMark))
}

// IsRoundTime reports whether a time in Unix milliseconds is a likely result of truncating another one.
func IsRoundTime(millis int64) bool { return millis%5 == 0 }
