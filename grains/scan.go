package grains

import (
	"iter"
	"math"
	"slices"
	"time"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/feedpage"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// A task reads a collection of its own grain in pages. The grain copies the stored records, and only the task decodes them.

// A page is full at scanBytes or scanEntries. The latter is below the number of entries that a turn may read on the shard.
const (
	scanBytes   = 256 << 10
	scanEntries = 512
)

// Row is an entry of a [Table].
type Row[K comparable, V any] struct {
	Key   K
	Value V
}

// Scan is like [Table.All] for a task of the table's grain. The table may have any size. It is read in pages, between which the
// grain takes other calls, so the loop may see some of their changes. It yields no key twice.
//
// If a page cannot be read or an entry cannot be decoded, the loop ends with a *failure.Error. Like a read through
// [TaskTurn.Afresh], each attempt sees the present.
func (tb Table[K, V]) Scan(t *TaskTurn) iter.Seq2[Row[K, V], error] { return tb.scan(t, nil) }

// ScanFrom is like [Table.Scan], for the keys that are greater than or equal to the given one.
func (tb Table[K, V]) ScanFrom(t *TaskTurn, first K) iter.Seq2[Row[K, V], error] {
	return tb.scan(t, tb.of.encodeKey(unsafe.Pointer(&first)))
}

func (tb Table[K, V]) scan(t *TaskTurn, from []byte) iter.Seq2[Row[K, V], error] {
	return yielding(func(emit func(Row[K, V]) error) error {
		return t.scan(tb.of, from, 0, func(key []byte, e erasedEntry) error {
			row := Row[K, V]{Value: load[V](tb.of.values.coder, e.Value)}
			if err := tb.of.keys.decode(key, unsafe.Pointer(&row.Key)); err != nil {
				return tb.of.errUnreadable(string(t.of), t.Key(), key, err)
			}
			return emit(row)
		})
	})
}

// Scan is like [Feed.After] for a task of the feed's grain, and works like [Table.Scan]. It leaves out the entries that are
// appended after the loop has begun.
//
// As with [Feed.Follow], 0 begins at the oldest entry that remains, and no other entry is skipped: the loop ends with
// CURSOR_TRIMMED if its next entry has been removed, and with CURSOR_AHEAD if the feed has not reached the given number.
func (f Feed[V]) Scan(t *TaskTurn, after uint64) iter.Seq2[Entry[V], error] {
	from := kind.KeyEnd
	if after < math.MaxUint64 {
		from = kind.AppendKeyUint(nil, after+1)
	}
	return yielding(func(emit func(Entry[V]) error) error {
		return t.scan(f.of, from, after, func(_ []byte, e erasedEntry) error { return emit(loadEntry[V](f.of, e)) })
	})
}

// scan calls visit for the entries of a collection, beginning at a key, until visit returns an error. In a feed, after
// is the sequence number that precedes the key.
func (t *TaskTurn) scan(c *collection, from []byte, after uint64, visit func(key []byte, e erasedEntry) error) error {
	if c == nil || !slices.Contains(t.machine.collections, c) {
		return failure.New(failure.InvalidField, "%s does not keep the collection %v; a task can scan only those of its own grain", t.of, c)
	}
	// In a feed, seen is the sequence number of the latest entry that was visited, and end that of the last one to visit.
	isFeed, seen, end := c.KeyType == "", after, uint64(math.MaxUint64)
	for {
		records, last, more, err := t.readPage(c, from)
		if err != nil {
			return err
		}
		switch {
		case seen > last:
			return failure.New(failure.CursorAhead, "cannot scan %s of %.200q after entry %d: the feed has only reached entry %d", c, t.Key(), seen, last)
		case seen != 0 && seen < last && (len(records) == 0 || seqOf(records[0].Key) != seen+1):
			return failure.New(failure.CursorTrimmed, "cannot scan %s of %.200q after entry %d: the next entry has been removed", c, t.Key(), seen)
		}
		end = min(end, last)
		for _, r := range records {
			value, at, err := c.values.decode(r.Value)
			if err != nil {
				return c.errUnreadable(string(t.of), t.Key(), r.Key, err)
			}
			if isFeed {
				seen = seqOf(r.Key)
			}
			if err := visit(r.Key, erasedEntry{Seq: seen, Time: time.UnixMilli(at).UTC(), Value: value}); err != nil || (isFeed && seen == end) {
				return err
			}
		}
		if !more {
			return nil
		}
		from = append(slices.Clip(records[len(records)-1].Key), 0) // the lowest key after it
		if isFeed {
			from = kind.AppendKeyUint(nil, seen+1)
		}
	}
}

func seqOf(key []byte) uint64 {
	seq, _, _ := kind.CutKeyUint(key)
	return seq
}

// readPage reads the records of a collection from a key on. The results are those of feedpage.ParseRecords.
func (t *TaskTurn) readPage(c *collection, from []byte) (records []feedpage.Record, last uint64, more bool, err error) {
	q := &command{Kind: string(t.of), Key: t.Key(), Method: invoke.GrainFollow, Request: feedpage.Scan{Collection: c.Name, From: from}.Append(nil)}
	var a answer
	if err := t.Afresh().Invoke(t, &handles.Operation{Method: invoke.GrainRead, Key: t.Key(), Request: q, Reply: &a}); err != nil {
		return nil, 0, false, err
	}
	if records, last, more, err = feedpage.ParseRecords(a.GetReply()); err != nil {
		return nil, 0, false, failure.Wrap(err, failure.Internal, "cannot scan %s: %v", c, err)
	}
	return records, last, more, nil
}

// scanPage returns the reply for TaskTurn.readPage.
func (m *machine) scanPage(v *View, in feedpage.Scan) ([]byte, error) {
	c := m.collection(in.Collection)
	switch of, key := v.info.Grain(); {
	case key != v.key || !m.isNamed(Name(of)):
		return nil, failure.New(failure.Denied, "only the tasks of a grain may scan its collections")
	case c == nil:
		return nil, failure.New(failure.UnknownMethod, "%s has no collection named %.200q", m.name, in.Collection)
	}
	var last uint64
	if c.KeyType == "" {
		_, last = v.extent(c)
	}
	page, entries := feedpage.Begin(last), 0
	v.walk(c, in.From, kind.AtOrAbove, func(key, record []byte) bool {
		page = feedpage.AppendRecord(page, key, record)
		entries++
		full := entries == scanEntries || len(page) >= scanBytes
		if full {
			feedpage.SetMore(page)
		}
		return !full
	})
	return page, nil
}
