package grains

import (
	"iter"
	"math"
	"reflect"
	"slices"
	"time"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// Feed is an append-only log that belongs to a grain. Its entries have consecutive sequence
// numbers, starting at 1. A number is never used again, not even after [Feed.Trim] or after the
// grain was deleted. Only a restore or an import can take a feed back; see [Feed.Resume].
//
// A feed is stored and read like a [Table], and its changes are undone in the same way. Only a
// feed's iterators ever read from the disk.
//
// [Feed.KeepFor] and [Feed.Public] change the declaration for all copies of the feed. They panic if they
// would change a feed that a node or a test world is using.
type Feed[V any] struct {
	_  [0]func(V) // prevents comparison, so that fields can be added later; see also erase.go
	of *collection
	// expires is true in the result of KeepFor.
	expires bool
}

// Entry is an entry of a [Feed].
type Entry[V any] struct {
	// Seq is the entry's sequence number.
	Seq uint64
	// Time is the value of [View.Now] when the entry was appended.
	Time  time.Time
	Value V
}

// erasedEntry is an Entry that holds the address of its value.
type erasedEntry = Entry[unsafe.Pointer]

// loadEntry is like load, for an entry of the feed c.
func loadEntry[V any](c *collection, e erasedEntry) Entry[V] {
	return Entry[V]{Seq: e.Seq, Time: e.Time, Value: load[V](c.values.coder, e.Value)}
}

// NewFeed declares a feed of a kind. The name and the type V follow the rules of [NewTable].
func NewFeed[V any](kind Name, name string, upgrades ...ValueUpgrade[V]) Feed[V] {
	c := newCollection(kind, name, caller(), nil, upgrades)
	c.values.entryType = reflect.TypeFor[Entry[V]]()
	c.values.encodeEntry = func(e erasedEntry) ([]byte, error) {
		b, err := plan.Of(c.values.entryType).AppendJSON(nil, unsafe.Pointer(new(loadEntry[V](c, e))))
		return b, describeInvalid(err)
	}
	return Feed[V]{of: c}
}

func (f Feed[V]) asKept() kept { return kept{collection: f.of, expires: f.expires} }

// Append adds a copy of value to the end of the feed, and returns the new entry's sequence number.
func (f Feed[V]) Append(t AnyTurn, value V) (seq uint64) {
	if f.expires && slices.Contains(t.ownKind().keptBare, f.of) {
		failTurn(t, ownPeriod, f.of)
	}
	seq, expires := t.reader().append(f.of, placeValue(f.of, value))
	t.more().noteEntry() // after Delete, the entry is a last one for the subscribers
	if expires != 0 {
		expiry{Feed: f.of.Name}.remind(t, expires)
	}
	return seq
}

// append implements Feed.Append. If the new entry is the only one of a feed that has a period, append also
// returns the time at which it expires.
func (v *View) append(c *collection, value unsafe.Pointer) (seq uint64, expires int64) {
	a := &v.access
	now := v.millis()
	record, wrong := c.encode(a.buffer(), value, now, nil)
	a.lock()
	defer a.unlock()
	feed := v.feed(c, false)
	if feed == nil || !a.check(wrong) {
		return 0, 0
	}
	a.reuse(record)
	seq, err := feed.Append(record)
	if a.check(err) && c.period != 0 && feed.Len() == 1 {
		expires = now + c.period
	}
	return seq, expires
}

// Trim removes the oldest entries, so that at most the given number of entries remain. It takes
// constant time, and the space of the removed entries is freed in the background. A negative number
// fails the turn.
func (f Feed[V]) Trim(t AnyTurn, keep int) { t.reader().trim(f.of, keep) }

func (v *View) trim(c *collection, keep int) {
	v.access.lock()
	defer v.access.unlock()
	switch feed := v.feed(c, false); {
	case feed == nil:
	case keep < 0:
		v.access.check(failure.New(failure.HandlerFailed, "cannot trim %s to %d entries: the number must not be negative", c, keep))
	default:
		feed.Trim(uint64(keep))
	}
}

// Len returns the number of entries that have not been removed.
func (f Feed[V]) Len(t Reader) int {
	n, _ := t.reader().extent(f.of)
	return int(min(n, math.MaxInt))
}

// Last returns the sequence number of the latest entry that was appended, even if it has been
// removed since. It returns 0 if the feed has never had an entry.
func (f Feed[V]) Last(t Reader) (seq uint64) {
	_, seq = t.reader().extent(f.of)
	return seq
}

// extent returns the number of entries in a feed, and the feed's last sequence number.
func (v *View) extent(c *collection) (n, last uint64) {
	v.access.lock()
	defer v.access.unlock()
	if feed := v.feed(c, false); feed != nil {
		return feed.Len(), feed.Last()
	}
	return 0, 0
}

// After yields the entries whose sequence numbers are greater than seq, oldest first. After(t, 0)
// yields all entries. Entries that the loop itself appends are left out.
func (f Feed[V]) After(t Reader, seq uint64) iter.Seq[Entry[V]] {
	if seq == math.MaxUint64 {
		return f.walk(t, kind.KeyEnd, kind.AtOrAbove)
	}
	return f.walk(t, kind.AppendKeyUint(nil, seq+1), kind.AtOrAbove)
}

// Backward yields all entries, newest first.
func (f Feed[V]) Backward(t Reader) iter.Seq[Entry[V]] { return f.walk(t, kind.KeyEnd, kind.Below) }

// Before yields the entries whose sequence numbers are less than seq, newest first.
func (f Feed[V]) Before(t Reader, seq uint64) iter.Seq[Entry[V]] {
	return f.walk(t, kind.AppendKeyUint(nil, seq), kind.Below)
}

func (f Feed[V]) walk(t Reader, from []byte, to kind.Direction) iter.Seq[Entry[V]] {
	v := t.reader()
	return func(yield func(Entry[V]) bool) {
		v.walkFeed(f.of, from, to, func(e erasedEntry) bool { return yield(loadEntry[V](f.of, e)) })
	}
}

// walkFeed is like walk, but decodes the entries, and leaves out those that visit appends.
func (v *View) walkFeed(c *collection, from []byte, to kind.Direction, visit func(erasedEntry) bool) {
	_, last := v.extent(c)
	v.walk(c, from, to, func(key, record []byte) bool {
		seq, _, _ := kind.CutKeyUint(key)
		if seq > last {
			return false
		}
		value, at, err := c.values.decode(record)
		if err != nil {
			v.unreadable(c, key, err)
			return false
		}
		return visit(erasedEntry{Seq: seq, Time: time.UnixMilli(at).UTC(), Value: value})
	})
}
