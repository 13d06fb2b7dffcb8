package grains

import (
	"iter"
	"math"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// Feed is an append-only log that belongs to a grain. Its entries have consecutive sequence
// numbers, starting at 1. A number is never used again, not even after [Feed.Trim] or after the
// grain was deleted.
//
// A feed is stored and read like a [Table], and its changes are undone in the same way. Only a
// feed's iterators ever read from the disk.
type Feed[V any] struct {
	_      [0]func() // prevents comparison, so that fields can be added later
	of     *collection
	values *valueForm[V]
}

// Entry is an entry of a [Feed].
type Entry[V any] struct {
	// Seq is the entry's sequence number.
	Seq uint64
	// Time is the value of [View.Now] when the entry was appended.
	Time  time.Time
	Value V
}

// NewFeed declares a feed of a kind. The name and the type V follow the rules of [NewTable].
func NewFeed[V any](kind Name, name string, upgrades ...ValueUpgrade[V]) Feed[V] {
	f := Feed[V]{of: &collection{of: kind, site: caller()}}
	f.of.Name = name
	f.values = newValueForm(f.of, upgrades)
	return f
}

func (f Feed[V]) collection() *collection { return f.of }

// Append adds a copy of value to the end of the feed, and returns the new entry's sequence number.
func (f Feed[V]) Append(t AnyTurn, value V) (seq uint64) {
	v := t.reader()
	a := &v.access
	record, wrong := f.values.encode(a.buffer(), value, v.turn.Seen())
	a.lock()
	defer a.unlock()
	feed := v.feed(f.of, false)
	if feed == nil || !a.check(wrong) {
		return 0
	}
	a.reuse(record)
	seq, err := feed.Append(record)
	a.check(err)
	return seq
}

// Trim removes the oldest entries, so that at most the given number of entries remain. It takes
// constant time, and the space of the removed entries is freed in the background. A negative number
// fails the turn.
func (f Feed[V]) Trim(t AnyTurn, keep int) {
	v := t.reader()
	v.access.lock()
	defer v.access.unlock()
	switch feed := v.feed(f.of, false); {
	case feed == nil:
	case keep < 0:
		v.access.check(failure.New(failure.HandlerFailed, "cannot trim %s to %d entries: the number must not be negative", f.of, keep))
	default:
		feed.Trim(uint64(keep))
	}
}

// Len returns the number of entries that have not been trimmed.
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
		_, last := v.extent(f.of)
		v.walk(f.of, from, to, func(key, record []byte) bool {
			seq, _, _ := kind.CutKeyUint(key)
			if seq > last {
				return false
			}
			value, at, err := f.values.decode(record)
			if err != nil {
				v.unreadable(f.of, key, err)
				return false
			}
			return yield(Entry[V]{Seq: seq, Time: time.UnixMilli(at), Value: value})
		})
	}
}
