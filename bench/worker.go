package bench

import (
	"math/rand/v2"
	"slices"

	"github.com/quern-io/quern/handles"
)

// worker sends rounds of operations, one after another. While the load runs, only the worker's
// goroutine accesses the struct's fields.
type worker struct {
	id     int
	target handles.Invoker
	keys   keyNames
	ledger *ledger
	broken *violations
	random *rand.PCG
	*recorder
	rounds    int           // the number of rounds started
	observed  []observation // not yet recorded in the ledger
	replies   *replies
	values    []int64              // this round's values, not yet added to the field replies
	flights   []*flight            // Config.Pipeline flights; empty for lock workloads
	ops       []*handles.Operation // the operations of the flights
	different *keySet              // set if the keys of a round must be distinct
	entries   *entries
	locks     *lockLedger
	draw      *draw // nil for a built-in workload
	// owners counts the lock owner names that the worker has used.
	owners      int64
	ownerPrefix string
	// failures holds the errors of the last round.
	failures []error
	// outcomes holds the ends of the last round's calls to a user's methods.
	outcomes []callOutcome
	// In an open loop, busy is the time for which the worker has waited for replies, and delay is the sum
	// of the times by which its rounds were sent late. Both are in nanoseconds.
	busy, delay float64
}

const (
	// checkedRounds is the interval, in rounds, at which a round is checked against the replies
	// that all workers received earlier. Looking up those replies in every round would dominate
	// the generator's cost.
	checkedRounds = 16
	// maxObserved is about how many observations a worker buffers before recording the
	// observations in the ledger.
	maxObserved = 64
)

// replace makes f the i-th operation of the worker's rounds.
func (w *worker) replace(i int, f *flight) { w.flights[i], w.ops[i] = f, &f.op }

// lookUp asks the ledger for the highest value returned so far for each flight's key. A write must
// return a higher value, and a read must return at least that value.
func (w *worker) lookUp(all []*flight) {
	if w.entries != nil {
		w.entries.lookUp(all)
	} else {
		w.ledger.lookUp(all)
	}
}

// observe buffers the reply to a read or to a single write.
func (w *worker) observe(f *flight, writes uint32, value int64) {
	w.observed = append(w.observed, observation{uint32(f.key), writes, value, f.stamp})
}

// flush records the buffered observations in the ledger.
func (w *worker) flush() {
	if w.entries != nil {
		w.entries.observe(w.observed)
	} else {
		w.ledger.observe(w.observed)
	}
	w.observed = w.observed[:0]
}

// keep adds the values of a round to w.replies, in increasing order.
func (w *worker) keep() {
	if len(w.values) == 0 {
		return
	}
	slices.Sort(w.values)
	for _, v := range w.values {
		w.replies.add(v)
	}
	w.values = w.values[:0]
}
