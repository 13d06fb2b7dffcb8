package sim_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/quern-io/quern/handles"
)

// This file says which writes a store had at a time.

// timePrecision allows for the clocks of shards and the times in the log, which count whole milliseconds.
const timePrecision = 2 * time.Millisecond

// books holds the results of all writes that move money.
type books struct {
	orders, forwards map[int]result // see payments
	transfers        map[int]result // see transactions
}

// books returns a copy of the results. No worker may be running.
func (l *load) books() books {
	return books{maps.Clone(l.payments.orders), maps.Clone(l.payments.forwards), maps.Clone(l.transactions.results)}
}

// setBooks replaces the results. No worker may be running.
func (l *load) setBooks(b books) {
	l.payments.orders = b.orders
	l.payments.forwards = b.forwards
	l.transactions.results = b.transfers
}

// between returns the books of a store that has all writes that were acknowledged by the time from, and none
// that began after the time to.
func (b books) between(from, to time.Time) books {
	cut := func(all map[int]result) map[int]result {
		all = maps.Clone(all)
		for id, r := range all {
			switch {
			case r.began.After(to.Add(timePrecision)):
				r.outcome = notDone
			case r.outcome == done && r.ended.After(from.Add(-timePrecision)):
				r.outcome = unknown
			}
			all[id] = r
		}
		return all
	}
	return books{cut(b.orders), cut(b.forwards), cut(b.transfers)}
}

// edges returns the times just before each acknowledged write began and just after it ended, in order. An
// inexact restore is most likely to show at these times.
func (b books) edges() (all []time.Time) {
	const margin = timePrecision + time.Millisecond
	for _, results := range []map[int]result{b.orders, b.forwards, b.transfers} {
		for _, r := range results {
			if r.outcome == done {
				all = append(all, r.began.Add(-margin).Truncate(time.Millisecond), r.ended.Add(margin).Truncate(time.Millisecond))
			}
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	return all
}

// compare checks that a node has exactly the writes in the books, and that all money is accounted for once
// the messages have arrived. The argument what describes the node's store.
func (l *load) compare(what string, n handles.Invoker, b books) bool {
	w := l.world
	var states map[string]account
	var deposits int64
	arrived := w.eventually("all money has arrived in "+what, func(ctx context.Context) (err error) {
		deposits = 0
		for round := 1; round <= l.transactions.rounds; round++ {
			sum, err := l.transactions.audit(ctx, n, round)
			if err != nil {
				return err
			}
			if sum.Receipts != sum.Deposits {
				return fmt.Errorf("round %d adds up to %+v", round, sum)
			}
			deposits += sum.Deposits
		}
		if _, err := l.jointTransfers.auditAll(ctx, n); err != nil {
			return err
		}
		states, err = l.payments.read(ctx, n)
		if err != nil {
			return err
		}
		return underWay(states)
	})
	if !arrived {
		return false
	}
	applied, deposited := l.payments.count(states)
	w.compareCounts(what, b.orders, applied)
	w.compareCounts(what, b.forwards, deposited)
	transfers := make(map[outcome]int64)
	for _, r := range b.transfers {
		transfers[r.outcome]++
	}
	if deposits < transfers[done] || deposits > transfers[done]+transfers[unknown] {
		w.violate("%s has %d transfers, want %d and at most %d more", what, deposits, transfers[done], transfers[unknown])
	}
	return !w.failed()
}

func (w *world) compareCounts(what string, results map[int]result, counts map[int]int) {
	for id, r := range results {
		if n := counts[id]; n > 1 || n == 0 && r.outcome == done || n == 1 && r.outcome == notDone {
			w.violate("%s has operation %d %d times; it began at %s, and returned %v at %s", what, id, n, w.format(r.began), r.err, w.format(r.ended))
		}
	}
}

// format returns a time as the log shows it.
func (w *world) format(t time.Time) string { return fmt.Sprintf("%.3fs", t.Sub(w.began).Seconds()) }
