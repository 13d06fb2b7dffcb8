package grains

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A collection that has a period is trimmed by a reminder of its grain. While it has entries, that reminder
// exists. Four sorts of turns set it: one that adds a new first entry, the reminder's own, an import, and the
// visit that each stored grain gets when the periods of its kind have changed.
//
// The reminder only says when to look. What it removes depends on the entries' times and on the period of the
// running program, so a reminder that is early, repeated or left over does no harm.

const (
	minPeriod = time.Second
	// expiryPause is the least time between two expiries of a collection, in milliseconds, so that a busy one does
	// not take a turn for each entry. A short period has a pause of a tenth of its length.
	expiryPause = 60_000
	// A turn examines at most expiryEntries entries, or expiryBytes of their records.
	expiryEntries = 4096
	expiryBytes   = 4 << 20
	// expiryDeletes takes the place of expiryEntries in a table. Even with the longest keys, it stays below MaxWrittenBytes.
	expiryDeletes = 1024
)

// KeepFor makes the feed's entries expire. It changes the declaration for all copies of f, and returns f. Call it
// where the feed is declared. The period must be at least a second. A feed has one period for all grains, so a
// second one makes the declaration invalid.
//
// An entry expires once the period has passed since its Time. It is then removed as by [Feed.Trim]: never
// earlier, and normally within a minute, even if nobody calls the grain. Until then, it can still be read.
// The removal is a reminder, so it waits while the grains are paused. If a program adds or changes the period,
// the new one also applies to the entries that are already stored.
func (f Feed[V]) KeepFor(period time.Duration) Feed[V] {
	f.of.keepFor(period)
	f.expires = true
	return f
}

// KeepFor makes the table's entries expire. It changes the declaration for all copies of tb, and returns tb. K must
// be a time.Time, or a struct that begins with one. An entry expires once the period has passed since that time,
// whenever it was put. Otherwise KeepFor works like [Feed.KeepFor].
func (tb Table[K, V]) KeepFor(period time.Duration) Table[K, V] {
	tb.of.keepFor(period)
	tb.expires = true
	return tb
}

func (c *collection) keepFor(period time.Duration) {
	if c == nil {
		return
	}
	millis := (period - 1).Milliseconds() + 1 // rounds up
	c.change(c, "KeepFor", func() bool { return period >= minPeriod && c.period == millis }, func() {
		switch {
		case len(c.keys) > 0 && c.keys[0].typ != kind.KeyTime:
			c.problems = append(c.problems, fmt.Sprintf("KeepFor needs keys that begin with a time.Time, but they have the type (%s)", c.KeyType))
		case period < minPeriod:
			c.problems = append(c.problems, fmt.Sprintf("the period %v of KeepFor must be at least %v", period, minPeriod))
		case c.period != 0 && !c.built.Load():
			c.problems = append(c.problems, fmt.Sprintf("KeepFor has given it two periods, %v and %v; declare one collection for each period",
				time.Duration(c.period)*time.Millisecond, period))
		default:
			c.period = millis
			c.built.Store(false)
		}
	})
}

// Periods implements kind.Indexer.
func (m *machine) Periods() string { return m.periods }

// describePeriods returns the result of Periods.
func (m *machine) describePeriods() string {
	var all []string
	for _, c := range m.collections {
		if c.period != 0 {
			all = append(all, fmt.Sprintf("%s=%d", c.Name, c.period))
		}
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// expiry is the request of kind.MethodExpire. It is a stored format.
type expiry struct {
	Feed string `json:"feed"` // or a table
	// After is the last entry that the previous turn has examined, if that turn has reached its limit.
	After uint64 `json:"after,omitempty"`
}

// reminder returns the message that sets or replaces the reminder of a collection.
func (x expiry) reminder(of, key string, due int64) kind.Message {
	request, _ := json.Marshal(x) // a string and a number can always be encoded
	return kind.Message{
		Kind: of, Key: key, Method: kind.MethodExpire, Request: request,
		Name: kind.ExpiryPrefix + x.Feed, Due: min(max(due, 1), kind.MaxDue),
	}
}

// remind adds the reminder of a collection to the effects of a turn. If the turn has set it already, the earlier time applies.
func (x expiry) remind(t AnyTurn, due int64) {
	e := t.more()
	e.lock()
	defer e.unlock()
	reminder := x.reminder(e.stored, t.Key(), due)
	for i := range e.sent {
		if set := &e.sent[i]; set.Name == reminder.Name {
			set.Due = min(set.Due, reminder.Due)
			return
		}
	}
	e.sent = append(e.sent, reminder)
}

// remindNow makes the collections that have a period look at their entries right after a turn that has run no handler.
// It leaves out those for which the given function returns false.
func (m *machine) remindNow(t *kind.Turn, mayHaveEntries func(*collection) bool) {
	for _, c := range m.collections {
		if c.period != 0 && mayHaveEntries(c) {
			t.Sent = append(t.Sent, expiry{Feed: c.Name}.reminder(string(m.stored), t.Key(), t.Now()))
		}
	}
}

// remindVisited sets the reminders of a grain that a pass visits.
func (m *machine) remindVisited(t *kind.Turn) {
	m.remindNow(t, func(c *collection) bool { return c.hasEntries(t) })
}

// hasEntries reports whether the grain of a turn has entries in any collection.
func (m *machine) hasEntries(t *kind.Turn) bool {
	return slices.ContainsFunc(m.collections, func(c *collection) bool { return c.hasEntries(t) })
}

// hasEntries reports whether the grain of a turn has entries in the collection.
func (c *collection) hasEntries(t *kind.Turn) bool {
	if c.KeyType != "" {
		table, err := t.Entries.Table(&c.Collection) // fails only if the stored keys have another type
		return err == nil && table.Len() > 0
	}
	feed, err := t.Entries.Feed(&c.Collection) // fails only if a table is stored under the feed's name
	return err == nil && feed.Len() > 0
}

// expireEntries runs the turn of a collection's reminder. A vacant grain that has nothing left ceases to exist.
func (s *state) expireEntries(t *kind.Turn, q *command) (changed bool, err error) {
	m := s.sharedState.machine
	changed, err = s.react(t, q, &undeclared, noHandler, func(_ *state, t *Turn, q *command, _ *answer) error {
		var x expiry
		if err := json.Unmarshal(q.GetRequest(), &x); err != nil {
			return failure.Wrap(err, failure.InvalidField, "the request of %s is invalid: %v", kind.MethodExpire, err)
		}
		switch c := m.collection(x.Feed); {
		case c == nil || c.period == 0: // the program has no such period any more
		case c.KeyType != "":
			t.deleteExpired(c)
		default:
			t.trimExpired(c, x.After)
		}
		return nil
	})
	if err != nil || !s.vacant() || s.Due() != 0 || m.hasEntries(t) {
		return changed, err
	}
	s.clear()
	return true, nil
}

// trimExpired removes the oldest entries of a feed that have expired, and sets the next reminder. The entries
// up to the given one have been examined already.
//
// It reads every entry that it removes, because an import can bring times in any order. An entry whose time is
// unknown is removed together with the next one that expires.
func (t *Turn) trimExpired(c *collection, after uint64) {
	n, last := t.extent(c)
	now := t.turn.Seen()
	removed := last - n
	next := expiry{Feed: c.Name}
	due := now + c.period // no entry that has yet to be appended expires sooner
	entries, size := 0, 0
	t.walk(c, kind.AppendKeyUint(nil, after), kind.Above, func(key, record []byte) bool {
		seq, _, _ := kind.CutKeyUint(key)
		e, _ := kind.ParseEntry(record) // a malformed record has no time
		if e.Time != 0 && e.Time > now-c.period {
			due = max(min(e.Time, kind.MaxDue)+c.period, now+c.pause())
			return false
		}
		if e.Time != 0 {
			removed = seq
		}
		entries++
		size += len(record)
		if entries == expiryEntries || size >= expiryBytes {
			next.After = seq
			due = now
			return false
		}
		return true
	})
	t.feed(c, false).Trim(last - removed)
	if removed < last {
		next.remind(t, due)
	}
}

// pause returns the least time between two expiries, in milliseconds.
func (c *collection) pause() int64 { return min(expiryPause, c.period/10) }

// expiryOf returns the time at which an entry of a table expires, in Unix milliseconds.
func (c *collection) expiryOf(key []byte) int64 {
	at, _, _ := kind.CutKeyTime(key) // the table was opened with this type
	return at.Add(time.Millisecond-1).UnixMilli() + c.period
}

// remindIfFirst sets the reminder of a table if the key that a turn has put is the table's lowest.
func (c *collection) remindIfFirst(t AnyTurn, key unsafe.Pointer) {
	v, encoded := t.reader(), c.encodeKey(key)
	if v.isFirst(c, encoded) {
		expiry{Feed: c.Name}.remind(t, max(c.expiryOf(encoded), v.millis()))
	}
}

// isFirst reports whether a table has no lower key. Unlike seek, it does not count as a read of the handler.
func (v *View) isFirst(c *collection, key []byte) bool {
	v.access.lock()
	defer v.access.unlock()
	table := v.table(c, true)
	if table == nil {
		return false
	}
	_, _, found, err := table.Seek(key, kind.Below)
	return v.access.check(err) && !found
}

// deleteExpired removes the lowest entries of a table that have expired, and sets the next reminder.
func (t *Turn) deleteExpired(c *collection) {
	now := t.turn.Seen()
	next := expiry{Feed: c.Name}
	entries, size := 0, 0
	t.walk(c, nil, kind.AtOrAbove, func(key, record []byte) bool {
		if due := c.expiryOf(key); due > now {
			next.remind(t, max(due, now+c.pause()))
			return false
		}
		if entries == expiryDeletes || size >= expiryBytes {
			next.remind(t, now)
			return false
		}
		entries++
		size += len(record)
		return t.access.check(t.table(c, true).Delete(key))
	})
}
