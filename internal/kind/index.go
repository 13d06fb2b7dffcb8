package kind

import (
	"bytes"
	"encoding/binary"
	"iter"
	"strings"

	"google.golang.org/protobuf/types/known/emptypb"
)

// Changes is the name of the index that orders the grains of a shard by their latest change.
const Changes = "$changes"

// Held is the name of the index that lists the grains whose holds would change their entries, or would change them
// at all if they are tracked. The value of an entry is a number of 8 bytes that identifies the hold.
const Held = "$held"

// EqualPrefix precedes the name of an index, to name the index of the values that a grain has returned more than once.
// Such values have only one entry, so a sum that includes them is probably wrong.
const EqualPrefix = "$="

// Index describes an index of a kind.
type Index struct {
	Name string
	// Type and Version describe the values, and the earliest state type that has the same values. Both
	// are empty for [Changes].
	Type    KeyType
	Version uint32
	// Fields has the names of the fields, separated by commas. It is empty unless the values are structs.
	Fields string
}

// FieldNames returns the names in ix.Fields.
func (ix Index) FieldNames() []string {
	if ix.Fields == "" {
		return nil
	}
	return strings.Split(ix.Fields, ",")
}

// Indexer is a Kind whose grains can be indexed, queried and migrated. Its states are [Indexed]. Its
// methods may be called concurrently. A record is that of a state, and may start with [EntriesMark].
type Indexer interface {
	Kind
	// Indexes returns the declared indexes, including Changes. The caller must not modify the slice.
	Indexes() []Index
	// Periods returns a text that names the collections whose entries expire, with their periods, or "".
	Periods() string
	// StateVersion returns the version of the state type, in which Present returns states.
	StateVersion() uint32
	// Versions returns a text that names the current versions of the kind's types.
	Versions() string
	// Outdated reports whether the state in a record has an earlier version, and whether the grain may
	// have entries of earlier versions.
	Outdated(record []byte) (state, entries bool)
	// Present returns the state in a record as a client gets it: in the current type, and as JSON unless
	// binary is true and the type is a protobuf message. It runs the user's code, and recovers from panics.
	Present(record []byte, binary bool) (state []byte, isJSON bool, err error)
	// PresentAsStored is like Present, but runs no code of the user. It returns nil if the state may need a conversion.
	PresentAsStored(record []byte, binary bool) (state []byte, isJSON bool)
}

// Indexed is the State of an [Indexer].
type Indexed interface {
	// List describes the state for the indexes. It runs the user's code within a turn, and does not
	// change the state's record. The result may use the buffer. Any error is a *failure.Error.
	// Unless only is nil, List runs just the functions of the indexes with those names.
	List(t *Turn, buffer []byte, only []string) (Listing, error)
}

// Listing describes a state for the indexes.
type Listing struct {
	Entries IndexEntries
	// Empty is true if the state has no record, and Tracked is true if its kind tracks changes.
	Empty, Tracked bool
	// Partial is true if List has failed only because of the functions or the limits of indexes. Entries is then
	// right for all indexes but those in Failed, of which it has nothing.
	Partial bool
	Failed  []string
}

// IndexEntries lists the index entries of one grain. Each is a length, followed by the length of the
// index's name, that name, and the value. The lengths are uvarints.
type IndexEntries []byte

// AppendIndexName appends the start of an index entry, which the value must follow.
func AppendIndexName(b []byte, index string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(index))), index...)
}

// With returns the list with one more entry, unless it already has that entry.
func (l IndexEntries) With(entry []byte) IndexEntries {
	if l.Has(entry) {
		return l
	}
	return append(binary.AppendUvarint(l, uint64(len(entry))), entry...)
}

// Has reports whether the list has an entry.
func (l IndexEntries) Has(entry []byte) bool {
	for one := range l.All() {
		if bytes.Equal(one, entry) {
			return true
		}
	}
	return false
}

// All yields the entries, without their lengths. It stops at a malformed entry.
func (l IndexEntries) All() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for rest := l; len(rest) > 0; {
			n, width := binary.Uvarint(rest)
			if width <= 0 || n > uint64(len(rest)-width) || !yield(rest[width:][:n]) {
				return
			}
			rest = rest[width:][n:]
		}
	}
}

// Visit is the command with which a pass gives a stored grain a turn. After the turn, the runtime
// computes the grain's index entries. The turn also sets the reminders of the collections that have a period, and gives
// a zero state to a grain that has only entries. Clients cannot send this command.
//
// The reply is a GrainReply. If it is not empty, the grain has further entries to rewrite, and the next
// Visit must have that reply as its Position.
type Visit struct {
	emptypb.Empty

	// State and Entries say what to rewrite in the current version.
	State, Entries bool
	Position       []byte

	// A visit that rewrites nothing succeeds despite a partial [Listing]. The runtime then sets ListError to the error
	// of List, and Failed to that field of the listing.
	ListError error
	Failed    []string
}
