package indexing

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Entries holds the index entries of a grain, and is discarded with that grain. The zero value has no entries. So
// does a nil *Entries, on which the methods that change nothing may be called. Only the shard's turn may use it.
//
// Invariant: the two headers are equal unless the grain is dirty. Their entries are never modified.
type Entries struct {
	// stored is the header that the store has once the commit in flight is durable.
	stored record.StateHeader
	wanted record.StateHeader
}

// nextChange stands for the number of a change until its commit starts. The numbers therefore rise in
// the order in which the changes become visible, on which the cursors of followers rely.
const nextChange = math.MaxUint64

// NewEntries returns the entries of a grain that has just been loaded. It does not retain the header's memory.
func NewEntries(stored record.StateHeader) *Entries {
	stored = stored.Clone()
	return &Entries{stored: stored, wanted: stored}
}

func (l *Entries) current() record.StateHeader {
	if l == nil {
		return record.StateHeader{}
	}
	return l.wanted
}

// Bytes estimates the memory of l.
func (l *Entries) Bytes() int {
	const fixed = 250 // the struct and the grain's extra
	if l == nil {
		return 0
	}
	return fixed + len(l.wanted.Entries) + 2*len(l.wanted.Hold)
}

// Expires returns the time at which a deleted grain stops being tracked, or 0.
func (l *Entries) Expires() int64 {
	if l == nil {
		return 0
	}
	return l.wanted.Expires
}

// StoredChange returns the number of the latest change whose commit has started. l must not be nil.
func (l *Entries) StoredChange() uint64 { return l.stored.Change }

// AppendOf adds the grain's entries in some indexes to a list.
func (l *Entries) AppendOf(list kind.IndexEntries, indexes []string) kind.IndexEntries {
	for entry := range l.current().Entries.All() {
		name, _, _ := record.CutName(entry)
		if slices.Contains(indexes, strings.TrimPrefix(string(name), kind.EqualPrefix)) {
			list = list.With(entry)
		}
	}
	return list
}

// WithHold returns the header for a grain that has a hold, with the entries that the grain has if the hold commits. The arguments
// are the hold and its encoded form, or nil if the hold has ended.
func (l *Entries) WithHold(hold *storev1.Hold, encoded []byte) record.StateHeader {
	e, found := l.current(), hold.GetEffects().GetListing()
	e.Hold, e.Promised = encoded, found.GetEntries()
	if found.GetTracked() || (found != nil && !bytes.Equal(e.Promised, e.Entries)) {
		entry := kind.AppendIndexName(nil, kind.Held)
		entry = binary.BigEndian.AppendUint64(entry, hold.GetNumber())
		e.Promised = slices.Clip(e.Promised).With(entry)
	}
	return e
}

// WithEntries returns the header for a grain whose turn has computed its entries, and reports whether that
// differs from the current one. The argument changed says whether the turn has changed the state.
func (l *Entries) WithEntries(found *kind.Listing, changed bool, now func() int64) (e record.StateHeader, differs bool) {
	e = l.current()
	// A grain stays tracked under a program that tracks nothing, so that no deletion is lost in a rollout.
	renumber := (e.Change != 0 && changed) || (e.Change == 0 && found.Tracked && !found.Empty)
	if renumber {
		e.Change, e.Expires = nextChange, 0
		if found.Empty {
			e.Expires = now() + query.DeletionsKept.Milliseconds()
		}
	}
	relist := !bytes.Equal(e.Entries, found.Entries)
	if relist {
		e.Entries = bytes.Clone(found.Entries)
	}
	return e, renumber || relist
}

// Want makes the next commit store a header for the grain with the given key, and returns by about how many bytes
// that commit grows.
func (l *Entries) Want(e record.StateHeader, key string) (size int) {
	first := l.wanted.Change == l.stored.Change && bytes.Equal(l.wanted.Entries, l.stored.Entries)
	l.wanted = e
	if !first { // later changes replace the same records
		return 0
	}
	each := 2 * (record.Overhead + len(key))
	for entry := range e.Entries.All() {
		size += each + 3*len(entry)
	}
	return each + size
}

// Seal returns the header for the commit that is starting, or nil if l is nil. It takes the number of a change
// from next.
func (l *Entries) Seal(next func() uint64) *record.StateHeader {
	if l == nil {
		return nil
	}
	if l.wanted.Change == nextChange {
		l.wanted.Change = next()
	}
	return &l.wanted
}

// Encode must follow Seal, and the record of the state. It adds the new entries before it deletes the old ones, so
// that a reader who sees only a part of the commit does not miss the grain. It reports whether the header is empty.
func (l *Entries) Encode(f *commit.Buffer, of kind.Address) (empty bool) {
	relisted := !bytes.Equal(l.wanted.Entries, l.stored.Entries) || !bytes.Equal(l.wanted.Promised, l.stored.Promised)
	difference := func(one, other *record.StateHeader, remove bool) {
		if one.Change != 0 && one.Change != other.Change {
			start := len(f.Arena)
			f.Arena = record.AppendChangeKey(f.Arena, of.Kind, one.Change, of.Key)
			f.Add(start, len(f.Arena), remove)
		}
		if !relisted {
			return
		}
		add := func(entry []byte) {
			if !other.Entries.Has(entry) && !other.Promised.Has(entry) {
				start := len(f.Arena)
				f.Arena = record.AppendIndexKey(f.Arena, of.Kind, entry, of.Key)
				f.Add(start, len(f.Arena), remove)
			}
		}
		for entry := range one.Entries.All() {
			add(entry)
		}
		for entry := range one.Promised.All() {
			if !one.Entries.Has(entry) {
				add(entry)
			}
		}
	}
	difference(&l.wanted, &l.stored, false)
	difference(&l.stored, &l.wanted, true)
	l.stored = l.wanted
	return l.stored.IsZero()
}
