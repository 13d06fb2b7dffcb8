package sim_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// payments is the workload for the kinds in program_test.go. The workload checks that money is
// conserved, that messages between two grains arrive once and in order, that reminders run once
// and never early, and that callers get correct outcomes.
type payments struct {
	world                     *world
	accounts, vaults, tellers []string

	mu sync.Mutex // guards the fields below
	// These maps hold the results of calls to accounts and to tellers, respectively. Both maps are
	// keyed by ID.
	orders, forwards map[int]result
}

func newPayments(w *world) *payments {
	keys := func(prefix string, n int) (all []string) {
		for i := range n {
			all = append(all, fmt.Sprint(prefix, i))
		}
		return all
	}
	return &payments{
		world: w, accounts: keys("account", w.accounts), vaults: keys("vault", 2), tellers: keys("teller", 3),
		orders: make(map[int]result), forwards: make(map[int]result),
	}
}

func (*payments) begin() int { return 5 }

func (l *payments) operate(k *worker) {
	from := k.IntN(len(l.accounts))
	key := l.accounts[from]
	o := order{
		ID: k.newID(), To: l.accounts[(from+1+k.IntN(len(l.accounts)-1))%len(l.accounts)],
		Cents: 1 + k.Int64N(500), Times: oneOf(k.dice, 1, 1, 1, 2, 6), Via: oneOf(k.dice, l.tellers...), Takes: k.upTo(300 * time.Millisecond),
	}
	call := func(method grains.WriteMethod[order, none]) func(context.Context, string) error {
		return func(ctx context.Context, id string) error {
			_, err := callOrBatch(grains.WithMeta(ctx, "order", strconv.Itoa(o.ID)), k.client, once(method, id), key, o, o.ID%2 == 0)
			return err
		}
	}
	method := pay
	switch k.IntN(12) {
	case 0:
		// A slow handler that fails may already have made its inner call, so the caller retries
		// until the handler succeeds. The order carries no money, because the caller would not
		// repeat its call after a restore.
		key, o.Cents = o.Via, 0
		l.record(l.forwards, o.ID, k.insist(fmt.Sprint("op-", o.ID), call(forward)))
		return
	case 1:
		method = wire
	case 2:
		method = payInVain
	case 3:
		method, o.To = save, oneOf(k.dice, l.vaults...)
	case 4, 5:
		method, o.Takes = remind, time.Millisecond+k.upTo(oneOf(k.dice, time.Second, 15*time.Second))
		o.Lead = l.world.lead()
	}
	l.record(l.orders, o.ID, k.write(call(method)))
}

func (l *payments) record(in map[int]result, id int, r result) {
	l.world.checkWritable(id, r)
	l.mu.Lock()
	defer l.mu.Unlock()
	in[id] = r
}

func (l *payments) rewind(step int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, results := range []map[int]result{l.orders, l.forwards} {
		for id, r := range results {
			if r.outcome == done && r.returned > step {
				r.outcome = unknown
				results[id] = r
			}
		}
	}
}

func (l *payments) check(c *client.Client) bool {
	var states map[string]account
	arrived := l.world.eventually("all messages and reminders have arrived", func(ctx context.Context) (err error) {
		if states, err = l.read(ctx, c); err != nil {
			return err
		}
		return underWay(states)
	})
	if !arrived {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	applied, deposited := l.count(states)
	l.checkOutcomes(l.orders, applied)
	l.checkOutcomes(l.forwards, deposited)
	return !l.world.failed()
}

// count returns how often each order was applied, and how often a teller has deposited it.
func (l *payments) count(states map[string]account) (applied, deposited map[int]int) {
	applied, deposited = make(map[int]int), make(map[int]int)
	for _, a := range states {
		for _, id := range a.Applied {
			applied[id]++
		}
		for _, id := range a.Deposits {
			deposited[id]++
			if deposited[id] == 2 {
				l.world.violate("the inner call of operation %d counted twice", id)
			}
		}
	}
	return applied, deposited
}

// read returns the states of all grains, and reports any violations that the grains' handlers have
// recorded.
func (l *payments) read(ctx context.Context, c handles.Invoker) (map[string]account, error) {
	states := make(map[string]account)
	for _, keys := range [][]string{l.accounts, l.vaults, l.tellers} {
		for _, key := range keys {
			a, err := showMethod[key[0]].Call(ctx, c, key, none{})
			if err != nil {
				return nil, fmt.Errorf("%s: %w", key, err)
			}
			for _, wrong := range a.Wrong {
				l.world.violate("%s: %s", key, wrong)
			}
			states[key] = a
		}
	}
	return states, nil
}

// underWay returns nil if all messages and reminders have arrived and the balances add up to zero.
// Otherwise the error describes one discrepancy.
func underWay(states map[string]account) error {
	total, deposited := int64(0), make(map[int]bool)
	for _, a := range states {
		total += a.Cents
		for _, id := range a.Deposits {
			deposited[id] = true
		}
	}
	for key, a := range states {
		for to, sent := range a.Sent {
			if seen := states[to].Seen[key]; seen != sent {
				return fmt.Errorf("%s has seen %d of %d messages of %s", to, seen, sent, key)
			}
		}
		for _, id := range a.Wired {
			if !deposited[id] {
				return fmt.Errorf("wire %d of %s has not arrived", id, key)
			}
		}
		if a.Declining != 0 || len(a.Reminders) > 0 {
			return fmt.Errorf("%s waits for %d declined payments and %d reminders", key, a.Declining, len(a.Reminders))
		}
	}
	if total != 0 {
		return fmt.Errorf("the balances add up to %d cents instead of 0", total)
	}
	return nil
}

// checkOutcomes compares the outcome that each caller got with the number of times that the
// caller's operation was applied.
func (l *payments) checkOutcomes(results map[int]result, counts map[int]int) {
	for id, r := range results {
		switch n := counts[id]; {
		case n > 1:
			l.world.violate("operation %d took effect %d times; its caller got %v", id, n, r.err)
		case n == 0 && r.outcome == done:
			l.world.violate("operation %d was acknowledged and is lost", id)
		case n == 1 && r.outcome == notDone:
			l.world.violate("operation %d took effect, although its caller got %v", id, r.err)
		}
	}
}

// callOrBatch calls a method, either directly or through a batch.
func callOrBatch[Q, A any](ctx context.Context, to handles.Invoker, m grains.WriteMethod[Q, A], key string, in Q, batched bool) (A, error) {
	if !batched {
		return m.Call(ctx, to, key, in)
	}
	b := handles.NewBatch(to)
	answer := m.Batch(b, key, in)
	_ = b.Do(ctx) // the answer has the error
	return answer.Value()
}
