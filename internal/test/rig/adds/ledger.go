// Package adds adds to counters in every way that a client can, and checks the effect of each add
// against the outcome that its caller got. An acknowledged add must be applied once, an add with an
// unknown outcome at most once, and an add that was not done never.
package adds

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/quern-io/quern/failure"
)

// A Ledger records the results that callers have received. The zero value is empty. Its methods may be
// called concurrently.
type Ledger struct {
	mu         sync.Mutex // guards the fields below
	counters   map[string]*Counter
	violations []string
}

// A Counter is what the callers know about one counter. All deltas are positive.
type Counter struct {
	Acked   int64 // the sum of the acknowledged deltas
	Unknown int64 // the sum of the deltas with an unknown outcome
	Highest int64 // the highest value in any reply
	Spans   []Span
}

// A Span is a counter's value before and after an acknowledged add.
type Span struct {
	From int64 `json:"f"`
	To   int64 `json:"t"`
}

// counter returns a key's counter, which it creates if necessary. The caller holds mu.
func (l *Ledger) counter(key string) *Counter {
	if l.counters == nil {
		l.counters = make(map[string]*Counter)
	}
	if l.counters[key] == nil {
		l.counters[key] = new(Counter)
	}
	return l.counters[key]
}

// floor returns a value that the counter is known to have reached. An operation that starts
// now must see at least that value.
func (l *Ledger) floor(key string) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counter(key).Highest
}

// added records the result of an add.
func (l *Ledger) added(a add, value int64, err error) {
	if err == nil && value-a.delta < a.floor {
		l.violate("%s: an add of %d that began at %d or above returned %d", a.key, a.delta, a.floor, value)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.counter(a.key)
	switch {
	case err == nil:
		c.Acked += a.delta
		c.Spans = append(c.Spans, Span{value - a.delta, value})
		c.Highest = max(c.Highest, value)
	case failure.OutcomeOf(err) == failure.Unknown:
		c.Unknown += a.delta
	}
}

// read records the result of a read that started when the counter had the given floor.
func (l *Ledger) read(key string, floor, value int64) {
	if value < floor {
		l.violate("%s: a read that began at %d or above returned %d", key, floor, value)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.counter(key)
	c.Highest = max(c.Highest, value)
}

func (l *Ledger) violate(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.violations = append(l.violations, fmt.Sprintf(format, args...))
}

// Report returns the counters by key, and the violations that single replies have shown. The callers
// must have finished.
func (l *Ledger) Report() (counters map[string]*Counter, violations []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counters, l.violations
}

// Check returns the violations that a counter's final value shows.
func (c *Counter) Check(value int64) []string {
	violations := Overlaps(c.Spans)
	switch {
	case value < c.Acked:
		return append(violations, fmt.Sprintf("the value is %d, but %d was acknowledged", value, c.Acked))
	case value > c.Acked+c.Unknown:
		return append(violations, fmt.Sprintf("the value is %d, but at most %d was added", value, c.Acked+c.Unknown))
	case value < c.Highest:
		return append(violations, fmt.Sprintf("the value is %d, but a reply showed %d", value, c.Highest))
	}
	return violations
}

// Overlaps sorts spans, and describes those that overlap. Spans cannot overlap if each add was applied
// once.
func Overlaps(spans []Span) []string {
	var all []string
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.To, b.To) })
	for i := 1; i < len(spans); i++ {
		if a, b := spans[i-1], spans[i]; b.From < a.To {
			all = append(all, fmt.Sprintf("one add was told %d to %d, another %d to %d", a.From, a.To, b.From, b.To))
		}
	}
	return all
}
