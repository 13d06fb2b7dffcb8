package grains

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A feed that has a period is trimmed by a reminder of its grain. While the feed has entries, that reminder
// exists. Four sorts of turns set it: one that appends to the empty feed, the reminder's own, an import, and the
// visit that each stored grain gets when the periods of its kind have changed.
//
// The reminder only says when to look. What it removes depends on the entries' times and on the period of the
// running program, so a reminder that is early, repeated or left over does no harm.

const (
	minPeriod = time.Second
	// expiryPause is the least time between two expiries of a feed, in milliseconds, so that a busy feed does
	// not take a turn for each entry. A short period has a pause of a tenth of its length.
	expiryPause = 60_000
	// A turn examines at most expiryEntries entries, or expiryBytes of their records.
	expiryEntries = 4096
	expiryBytes   = 4 << 20
)

// KeepFor makes the feed's entries expire, and returns f. Call it where the feed is declared. The period must
// be at least a second. A feed has one period for all grains, so a second one makes the declaration invalid.
//
// An entry expires once the period has passed since its Time. It is then removed as by [Feed.Trim]: never
// earlier, and normally within a minute, even if nobody calls the grain. Until then, it can still be read.
// The removal is a reminder, so it waits while the grains are paused. If a program adds or changes the period,
// the new one also applies to the entries that are already stored.
func (f Feed[V]) KeepFor(period time.Duration) Feed[V] {
	c := f.of
	if c == nil {
		return f
	}
	millis := (period - 1).Milliseconds() + 1 // rounds up
	c.change(c, "KeepFor", func() bool { return period >= minPeriod && c.period == millis }, func() {
		switch {
		case period < minPeriod:
			c.problems = append(c.problems, fmt.Sprintf("the period %v of KeepFor must be at least %v", period, minPeriod))
		case c.period != 0 && !c.built.Load():
			c.problems = append(c.problems, fmt.Sprintf("KeepFor has given it two periods, %v and %v; declare one feed for each period",
				time.Duration(c.period)*time.Millisecond, period))
		default:
			c.period = millis
			c.built.Store(false)
		}
	})
	f.expires = true
	return f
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
	Feed string `json:"feed"`
	// After is the last entry that the previous turn has examined, if that turn has reached its limit.
	After uint64 `json:"after,omitempty"`
}

// reminder returns the message that sets or replaces the reminder of a feed.
func (x expiry) reminder(of, key string, due int64) kind.Message {
	request, _ := json.Marshal(x) // a string and a number can always be encoded
	return kind.Message{
		Kind: of, Key: key, Method: kind.MethodExpire, Request: request,
		Name: kind.ExpiryPrefix + x.Feed, Due: min(max(due, 1), kind.MaxDue),
	}
}

// remind adds the reminder of a feed to the effects of a turn.
func (x expiry) remind(t AnyTurn, due int64) {
	e := t.more()
	e.lock()
	defer e.unlock()
	e.sent = append(e.sent, x.reminder(e.stored, t.Key(), due))
}

// remindNow makes the feeds that have a period look at their entries right after a turn that has run no handler.
// It leaves out the feeds for which the given function returns false.
func (m *machine) remindNow(t *kind.Turn, mayHaveEntries func(*collection) bool) {
	for _, c := range m.collections {
		if c.period != 0 && mayHaveEntries(c) {
			t.Sent = append(t.Sent, expiry{Feed: c.Name}.reminder(string(m.stored), t.Key(), t.Now()))
		}
	}
}

// remindVisited sets the reminders of a grain that a pass visits.
func (m *machine) remindVisited(t *kind.Turn) {
	m.remindNow(t, func(c *collection) bool {
		feed, err := t.Entries.Feed(&c.Collection) // fails only if a table is stored under the feed's name
		return err == nil && feed.Len() > 0
	})
}

// expire runs the turn of a feed's reminder.
func (s *state) expire(t *kind.Turn, q *command) (changed bool, err error) {
	m := s.sharedState.machine
	return s.react(t, q, &undeclared, noHandler, func(_ *state, t *Turn, q *command, _ *answer) error {
		var x expiry
		if err := json.Unmarshal(q.GetRequest(), &x); err != nil {
			return failure.Wrap(err, failure.InvalidField, "the request of %s is invalid: %v", kind.MethodExpire, err)
		}
		if c := m.collection(x.Feed); c != nil && c.period != 0 { // otherwise the program has no such period any more
			t.trimExpired(c, x.After)
		}
		return nil
	})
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
			due = max(min(e.Time, kind.MaxDue)+c.period, now+min(expiryPause, c.period/10))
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
