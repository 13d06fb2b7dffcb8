package sim_test

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"
)

// This file makes the cluster or the standalone node read-only for a while. The other workloads go on, and
// none of their guarantees may suffer.

const frozenAccounts path = "accounts that are read twice while read-only"

var makeReadOnly = fault{"read-only", strike.makeReadOnly}

// withReadOnly returns the plan with one read-only period in its first phase, which has the given length.
// With two periods, a delayed request of the first could end the second.
func (p plan) withReadOnly(length time.Duration) plan {
	d := newDice(p.seed, 8)
	p.schedule = append(p.schedule, event{at: d.upTo(length / 2), lasts: length/8 + d.upTo(length/8), kind: &makeReadOnly, variant: d.IntN(1 << 10)})
	slices.SortFunc(p.schedule, byTime)
	return p
}

// setReadOnly returns a function that gives the command to a random node.
func (w *world) setReadOnly(d dice, on bool) func(context.Context) error {
	return func(ctx context.Context) error {
		p := oneOf(d, w.members()...).last()
		n := p.node.Load()
		if n == nil || p.dead.Load() {
			return errNoNode
		}
		err := n.SetReadOnly(ctx, on)
		w.log.Info("the operator sets read-only", "node", p.name, "on", on, "err", err)
		if p.dead.Load() { // the change may not be on the next process's disk
			return errors.Join(err, errNoNode)
		}
		return err
	}
}

func (s strike) makeReadOnly() bool {
	d := newDice(uint64(s.variant), 0)
	began := time.Now()
	on := poll(operatorPatience, 100*time.Millisecond, s.setReadOnly(d, true)) == nil
	if on {
		s.readOnlySince.Store(new(time.Now()))
		s.checkFrozen(d)
		s.readOnlySince.Store(nil)
	}
	err := poll(operatorPatience, 100*time.Millisecond, s.setReadOnly(d, false)) // or else endReadOnly does
	s.longReadOnly.Store(err != nil || time.Since(began) > longestDowntime)
	return on
}

// checkFrozen checks for the event's duration that no shard takes a write, and that no call, message or
// reminder changes an account.
func (s strike) checkFrozen(d dice) {
	keys := keyOfEachShard(s.shards, 0)
	var first map[string]account
	for end := time.Now().Add(s.lasts); time.Now().Before(end); pass(s.lasts / 20) {
		c, key := s.load.pick(d), oneOf(d, keys...)
		ctx, cancel := context.WithTimeout(context.Background(), s.lasts/10)
		_, err := c.Counter(key).Add(ctx, 1)
		cancel()
		if err == nil {
			s.violate("an add to %s is acknowledged while read-only", key)
		}

		ctx, cancel = context.WithTimeout(context.Background(), s.lasts/2)
		states, err := s.load.payments.read(ctx, c)
		cancel()
		if err != nil {
			continue
		}
		if first == nil {
			first = states
			continue
		}
		s.take(frozenAccounts)
		for key, a := range states {
			if !reflect.DeepEqual(a, first[key]) {
				s.violate("%s has changed while read-only, from %+v to %+v", key, first[key], a)
			}
		}
	}
}

// checkWritable must be called as soon as a write has returned. A write that began earlier than the read-only
// period may still get its result.
func (w *world) checkWritable(id int, r result) {
	if since := w.readOnlySince.Load(); since != nil && r.outcome == done && r.began.After(*since) {
		w.violate("operation %d is acknowledged while read-only", id)
	}
}

// endReadOnly repeats the command that ends a read-only period, which the faults may have defeated.
func (w *world) endReadOnly() bool {
	return !w.has(&makeReadOnly) || w.eventually("writes are accepted again", w.setReadOnly(newDice(w.seed, 9), false))
}
