package bench

import (
	"fmt"
	"math"
	"sync"
)

// A ledger records, for each counter, its value before the load, the adds that were acknowledged or
// have an unknown outcome, and the highest value returned.
type ledger struct {
	before []int64 // nil if all values were 0
	filled []bool  // the keys that this run initialized; nil if there are none

	mu      sync.Mutex    // guards the following fields while the load runs
	keys    []account     // for workloads that reuse keys
	once    []byte        // the number of adds per key, for workloads that use each key once
	unknown map[int]int64 // indexed by key
}

// account holds one key's number of acknowledged adds, and the highest value returned.
type account struct{ adds, top int64 }

// observation is a reply that has not been recorded in a ledger yet. Workers record observations
// in batches, because recording one observation at a time would stall on a cache miss for each
// key.
type observation struct {
	key, writes uint32 // the field writes is 0 for a read
	value       int64  // a counter's value, or a map entry's version
	stamp       stamp  // set for a put
}

func newLedger(keys int, once bool) *ledger {
	l := &ledger{unknown: make(map[int]int64)}
	if once {
		l.once = make([]byte, keys)
	} else {
		l.before, l.keys = make([]int64, keys), make([]account, keys)
	}
	return l
}

// open records the value of a key before the load.
func (l *ledger) open(k int, value int64) { l.before[k], l.keys[k].top = value, value }

// lookUp stores in each flight the highest value returned for the flight's key so far. An add that
// starts now must return a higher value, and a read must return at least that value.
func (l *ledger) lookUp(all []*flight) {
	if l.once != nil {
		return // every key is new
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range all {
		f.floor = l.keys[f.key].top
	}
}

// observe records acknowledged reads and adds. Every add increases its counter by 1.
func (l *ledger) observe(all []observation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range all {
		a := &all[i]
		if l.once != nil {
			l.once[a.key]++
			continue
		}
		one := &l.keys[a.key]
		one.adds += int64(a.writes)
		one.top = max(one.top, a.value)
	}
}

// The method uncertain records an add with an unknown outcome.
func (l *ledger) uncertain(k int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unknown[k]++
}

// key returns the totals for key k. The method must be called only after the load has ended.
func (l *ledger) key(k int) (before, acked, unknown int64) {
	if l.once != nil {
		return 0, int64(l.once[k]), l.unknown[k]
	}
	return l.before[k], l.keys[k].adds, l.unknown[k]
}

// tally is the result of comparing keys with the ledger. The sums saturate at the limits of int64
// instead of overflowing. The sums can get that large only if another client writes to the keys.
type tally struct{ acked, applied, lost, doubled int64 }

// compare checks one key and adds the result to the tally. The arguments named "before" and
// "after" are the key's values at the start and at the end of the load.
func (t *tally) compare(before, acked, unknown, after int64) {
	change := addSaturated(after, negate(before))
	t.acked += acked
	t.applied = addSaturated(t.applied, change)
	t.lost = addSaturated(t.lost, max(0, addSaturated(acked, negate(change))))
	t.doubled = addSaturated(t.doubled, max(0, addSaturated(change, negate(addSaturated(acked, unknown)))))
}

func negate(v int64) int64 {
	if v == math.MinInt64 {
		return math.MaxInt64
	}
	return -v
}

func addSaturated(a, b int64) int64 {
	sum := a + b
	if (a >= 0) == (b >= 0) && (sum >= 0) != (a >= 0) {
		if a < 0 {
			return math.MinInt64
		}
		return math.MaxInt64
	}
	return sum
}

// maxExamples is the number of violations whose descriptions are kept.
const maxExamples = 10

// violations counts incorrect replies and keeps descriptions of the first few violations.
type violations struct {
	mu       sync.Mutex
	count    int64    // guarded by mu
	examples []string // guarded by mu
}

func (v *violations) note(format string, args ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.count++
	if len(v.examples) < maxExamples {
		v.examples = append(v.examples, fmt.Sprintf(format, args...))
	}
}
