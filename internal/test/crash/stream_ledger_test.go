package crash

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/quern-io/quern/failure"
)

// A ledger records the results that all clients have received for the counters. All deltas are
// positive.
type ledger struct {
	mu      sync.Mutex // guards the fields below
	entries map[string]*entry
	acked   int
	unknown int
	refused int
	wrong   []string
}

// An entry is the record of one counter.
type entry struct {
	acked, unknown int64
	// The highest value in any reply.
	highest int64
	spans   []span
}

// A span is a counter's value before and after an acknowledged add.
type span struct {
	From int64 `json:"f"`
	To   int64 `json:"t"`
}

func newLedger() *ledger { return &ledger{entries: make(map[string]*entry)} }

// entry returns a key's entry, creating it if necessary. The caller holds mu.
func (l *ledger) entry(key string) *entry {
	e := l.entries[key]
	if e == nil {
		e = new(entry)
		l.entries[key] = e
	}
	return e
}

// floor returns a value that the counter is known to have reached. An operation that starts
// now must see at least that value.
func (l *ledger) floor(key string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.entry(key).highest
}

// add records the result of an add. The argument floor is the value that ledger.floor returned
// when the add started.
func (l *ledger) add(key string, delta, floor, value int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entry(key)
	switch {
	case err == nil:
		l.acked++
		e.acked += delta
		e.spans = append(e.spans, span{value - delta, value})
		e.highest = max(e.highest, value)
		if value-delta < floor {
			l.wrongf("%s: an add of %d that began at %d or above returned %d", key, delta, floor, value)
		}
	case failure.OutcomeOf(err) == failure.Unknown:
		l.unknown++
		e.unknown += delta
	default:
		l.refused++
	}
}

// read records the result of a read. The argument floor is the value that ledger.floor returned
// when the read started.
func (l *ledger) read(key string, floor, value int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entry(key)
	e.highest = max(e.highest, value)
	if value < floor {
		l.wrongf("%s: a read that began at %d or above returned %d", key, floor, value)
	}
}

// wrongf records a violation. The caller holds mu.
func (l *ledger) wrongf(format string, args ...any) {
	l.wrong = append(l.wrong, fmt.Sprintf(format, args...))
}

// fail records a violation.
func (l *ledger) fail(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wrongf(format, args...)
}

// close checks the counters' final values against the ledger, and returns all violations.
func (l *ledger) close(values map[string]int64) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.entries {
		value := values[key]
		switch {
		case value < e.acked:
			l.wrongf("%s: LOST: %d, acknowledged %d, unknown %d", key, value, e.acked, e.unknown)
		case value > e.acked+e.unknown:
			l.wrongf("%s: DOUBLED: %d, acknowledged %d, unknown %d", key, value, e.acked, e.unknown)
		case value < e.highest:
			l.wrongf("%s: UNDONE: %d, a reply showed %d", key, value, e.highest)
		}
		for _, pair := range overlaps(e.spans) {
			l.wrongf("%s: %s", key, pair)
		}
	}
	return l.wrong
}

// overlaps describes the adds whose spans overlap. Spans cannot overlap if each add was applied
// once.
func overlaps(spans []span) []string {
	var all []string
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.To, b.To) })
	for i := 1; i < len(spans); i++ {
		if a, b := spans[i-1], spans[i]; b.From < a.To {
			all = append(all, fmt.Sprintf("one add was told %d to %d, another %d to %d", a.From, a.To, b.From, b.To))
		}
	}
	return all
}
