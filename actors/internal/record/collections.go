package record

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// The tables that hold the collections of grains.
const (
	TableHeads   = 'c'
	TableEntry   = 'e'
	TableGarbage = 'w'
)

// Head describes one collection of a grain.
type Head struct {
	kind.Collection

	// Generation is part of the store key of each entry. A collection gets a new generation
	// whenever it stops being empty, so deleted entries cannot reappear while they wait for the
	// sweep. Generation is 0 if no entry is stored.
	Generation uint64
	// Len is the number of entries.
	Len uint64
	// Last is the highest sequence number that a feed has issued.
	Last uint64
	// Version counts the turns that have changed the entries of this generation.
	Version uint64
	// Needed is the sequence number from which a feed's entries are stored for its subscribers, even
	// if the entries have been trimmed. Needed is 0 if the feed has no subscribers.
	Needed uint64
}

// Stored returns a copy of the head whose Len also counts the trimmed entries that are kept for
// subscribers.
func (h *Head) Stored() Head {
	stored := *h
	if h.Needed != 0 {
		stored.Len = max(h.Len, h.Last+1-h.Needed)
	}
	return stored
}

// HasStored reports whether any entry of the collection is stored.
func (h *Head) HasStored() bool { return h.Len > 0 || h.HasUnsent() }

// HasUnsent reports whether a subscriber may have yet to be sent an entry of a feed.
func (h *Head) HasUnsent() bool { return h.Needed != 0 && h.Needed <= h.Last }

// IsFeed reports whether the collection is a feed.
func (h *Head) IsFeed() bool { return h.KeyType == "" }

// First returns the sequence number of a feed's oldest entry, or Last+1 if the feed is empty.
func (h *Head) First() uint64 { return h.Last - h.Len + 1 }

// AppendHeadsKey appends the key of the record that describes a grain's collections.
func AppendHeadsKey(b []byte, kind, key string) []byte {
	return append(appendName(append(b, TableHeads), kind), key...)
}

const (
	// The first byte of a record of heads is its format. The second format adds Head.Needed, and is
	// used only for grains that have subscribers.
	plainHeads  = 1
	headsFormat = 2
)

// AppendHeads appends the record that describes a grain's collections. It omits the heads that
// have no entries, sequence number or subscribers, and appends nothing if no head remains. The size of
// the record does not depend on the number of entries.
func AppendHeads(b []byte, heads []Head) []byte {
	start, format := len(b), byte(plainHeads)
	for i := range heads {
		if heads[i].Needed != 0 {
			format = headsFormat
		}
	}
	for i := range heads {
		h := &heads[i]
		if h.Len == 0 && h.Last == 0 && h.Needed == 0 {
			continue
		}
		if len(b) == start {
			b = append(b, format)
		}
		b = appendName(appendName(b, h.Name), string(h.KeyType))
		for _, n := range [...]uint64{h.Generation, h.Len, h.Last, h.Version} {
			b = binary.BigEndian.AppendUint64(b, n)
		}
		if format == headsFormat {
			b = binary.BigEndian.AppendUint64(b, h.Needed)
		}
	}
	return b
}

var errHeads = errors.New("actors: malformed record of a grain's collections")

// DecodeHeads decodes the record that describes a grain's collections. An empty record has no
// heads. A record in a later format fails with STATE_TOO_NEW.
func DecodeHeads(b []byte) (heads []Head, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	if b[0] > headsFormat {
		return nil, failure.New(failure.StateTooNew, "has collections in format %d, but this node reads format %d; retry after the node is upgraded", b[0], headsFormat)
	}
	format, headNumbers := b[0], 4*8 // the size of the numbers of one head
	if format == headsFormat {
		headNumbers += 8
	} else if format != plainHeads {
		return nil, errHeads
	}
	for b = b[1:]; len(b) > 0; b = b[headNumbers:] {
		var name, keyType []byte
		var named, typed bool
		name, b, named = CutName(b)
		keyType, b, typed = CutName(b)
		if !named || !typed || len(b) < headNumbers {
			return nil, errHeads
		}
		h := Head{
			Name: string(name), KeyType: kind.KeyType(keyType),
			Generation: binary.BigEndian.Uint64(b), Len: binary.BigEndian.Uint64(b[8:]),
			Last: binary.BigEndian.Uint64(b[16:]), Version: binary.BigEndian.Uint64(b[24:]),
		}
		if format == headsFormat {
			h.Needed = binary.BigEndian.Uint64(b[32:])
		}
		if (h.Generation != 0) != h.HasStored() || (h.IsFeed() && h.Len > h.Last) || h.Needed > h.Last+1 {
			return nil, errHeads
		}
		heads = append(heads, h)
	}
	return heads, nil
}

// AppendEntryPrefix appends the key prefix that is shared by all entries in one generation of a
// collection. The entry's own key follows the prefix.
func AppendEntryPrefix(b []byte, kind, key string, generation uint64) []byte {
	return binary.BigEndian.AppendUint64(appendName(appendName(append(b, TableEntry), kind), key), generation)
}

// Range is the range of keys from From up to, but not including, To.
type Range struct{ From, To []byte }

// Entries returns the range that holds exactly the entries of a grain's collection, and the
// prefix of their keys.
func (h *Head) Entries(kindName, key string) (r Range, prefix []byte) {
	prefix = AppendEntryPrefix(nil, kindName, key, h.Generation)
	r = Range{bytes.Clone(prefix), PrefixEnd(prefix)}
	if h.IsFeed() {
		r = Range{kind.AppendKeyUint(r.From, h.First()), kind.AppendKeyUint(bytes.Clone(prefix), h.Last+1)}
	}
	return r, prefix
}

// AppendGarbageKey appends the key of a range of entries that waits for the sweep.
func AppendGarbageKey(b []byte, number uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, TableGarbage), number)
}

// AppendGarbage appends the record of a range of entries that waits for the sweep.
func AppendGarbage(b []byte, r Range) []byte { return append(appendName(b, string(r.From)), r.To...) }

// ParseGarbage parses a record of TableGarbage. The range shares memory with value. It returns
// false if the record is malformed, or if the range is not within the entries of one grain.
func ParseGarbage(key, value []byte) (number uint64, r Range, ok bool) {
	r.From, r.To, ok = CutName(value)
	if !ok || len(key) != 1+8 || key[0] != TableGarbage || len(r.From) == 0 || r.From[0] != TableEntry {
		return 0, Range{}, false
	}
	_, rest, hasKind := CutName(r.From[1:])
	_, rest, hasKey := CutName(rest)
	if !hasKind || !hasKey || len(rest) < 8 || !bytes.HasPrefix(r.To, r.From[:len(r.From)-len(rest)]) {
		return 0, Range{}, false
	}
	return binary.BigEndian.Uint64(key[1:]), r, true
}

// HasEntries reports whether any of a grain's collections has an entry.
func HasEntries(heads []Head) bool {
	return slices.ContainsFunc(heads, func(h Head) bool { return h.HasStored() })
}

// SameCounts reports whether an import would leave the lengths and sequence numbers of a grain's
// collections as they are. The imported lengths include the entries that are kept for subscribers.
// An import does not lower the sequence number of an empty feed.
func SameCounts(stored, imported []Head) bool {
	for _, h := range stored {
		if h.HasStored() && !slices.ContainsFunc(imported, func(in Head) bool { return in.Collection == h.Collection }) {
			return false
		}
	}
	for _, in := range imported {
		var h Head
		if at := slices.IndexFunc(stored, func(h Head) bool { return h.Collection == in.Collection }); at >= 0 {
			h = stored[at].Stored()
		}
		if h.Len != in.Len || h.Last < in.Last || (h.Last > in.Last && in.Len > 0) {
			return false
		}
	}
	return true
}
