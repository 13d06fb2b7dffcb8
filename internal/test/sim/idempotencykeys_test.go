package sim_test

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
)

// briefRetention makes the results of idempotency keys expire many times during a round.
const briefRetention = 6 * time.Second

// A call that takes at least retriedAfter may have been retried by a client or a node.
const retriedAfter = 100 * time.Millisecond

// idempotencyKeys is the workload for idempotency keys on busy counters. It sends batches of increments,
// some with new keys and some with keys that were used before. The reply to an increment
// identifies the turn that ran it. The workload checks that a repeated key gets the first reply
// during the retention period, and a new reply after that period. It also checks that the calls
// account for the counter's final value.
type idempotencyKeys struct {
	world *world
	round int

	mu       sync.Mutex // guards the counters' contents
	counters [2]*till
}

// A till is a counter and its history.
type till struct {
	key  string
	idle []*tillKey // the keys that no worker is using
	// The map holds the idempotency key of the increment that returned each value. The next field
	// counts the increments that may have run although their replies never arrived.
	replies   map[int64]string
	unsettled int64
}

// tillKey is what is known about one idempotency key.
type tillKey struct {
	id    string
	value int64 // the last reply, or 0 if there was none
	// The increment that produced the last reply ran between these two times.
	from, to time.Time
	// The start time of the earliest attempt that may have incremented the counter without the
	// worker learning of it. The time is zero if there was no such attempt.
	doubt time.Time
}

func (r *idempotencyKeys) begin() int {
	r.round++
	for i := range r.counters {
		r.counters[i] = &till{key: fmt.Sprintf("till-%d-%d", r.round, i), replies: make(map[int64]string)}
	}
	return 2
}

func (r *idempotencyKeys) operate(k *worker) {
	c := oneOf(k.dice, r.counters[:]...)
	taken := r.take(k, c)
	batch, answers := handles.NewBatch(k.client), make([]handles.CounterAnswer, len(taken))
	for i, one := range taken {
		answers[i] = batch.CounterAdd(c.key, 1).IdempotencyKey(one.id)
	}
	began := time.Now()
	k.try(func(ctx context.Context) error { return batch.Do(ctx) })
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, one := range taken {
		value, err := answers[i].Value()
		r.note(c, one, began, value, err)
	}
	c.idle = append(c.idle, taken...)
}

// take returns a few keys, about half of them new.
func (r *idempotencyKeys) take(k *worker, c *till) (taken []*tillKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for range 1 + k.IntN(6) {
		if len(c.idle) == 0 || k.oneIn(2) {
			taken = append(taken, &tillKey{id: fmt.Sprint(k.IntN(1000), "-", k.newID())})
			continue
		}
		i, last := k.IntN(len(c.idle)), len(c.idle)-1
		taken = append(taken, c.idle[i])
		c.idle[i], c.idle = c.idle[last], c.idle[:last]
	}
	return taken
}

// note checks and records the result of an increment that was sent at the given time.
func (r *idempotencyKeys) note(c *till, one *tillKey, began time.Time, value int64, err error) {
	const rounding = 5 * time.Millisecond // allows for rounding in the shards' clocks
	w, now := r.world, time.Now()
	retention := cmp.Or(w.dedup.Retention, 24*time.Hour)
	// With a brief retention, the client's own retries can run an increment again.
	c.unsettled += int64(now.Sub(began) / (retention - rounding))
	switch {
	case err != nil:
		if one.doubt.IsZero() && one.value == 0 || retention == briefRetention {
			c.unsettled++
		}
		one.doubt = cmp.Or(one.doubt, began)
	case value == one.value:
		if began.Sub(one.to) > retention+rounding {
			w.violate("key %s of %s still had its result after %v", one.id, c.key, began.Sub(one.to))
		}
	case one.value != 0 && now.Sub(one.from) < retention-rounding:
		w.violate("key %s of %s got %d, and %d within %v", one.id, c.key, one.value, value, now.Sub(one.from))
	case c.replies[value] != "":
		w.violate("keys %s and %s of %s both got %d", c.replies[value], one.id, c.key, value)
	default:
		if !one.doubt.IsZero() && retention != briefRetention {
			c.unsettled--
		}
		c.replies[value] = one.id
		*one = tillKey{id: one.id, value: value, from: cmp.Or(one.doubt, began), to: now}
	}
	// A slow call may have been sent twice. The copy whose reply was not used runs as a new increment
	// if it reaches the shard after the result has expired.
	if err == nil && retention == briefRetention && now.Sub(began) >= retriedAfter {
		c.unsettled++
		one.doubt = cmp.Or(one.doubt, began)
	}
}

func (r *idempotencyKeys) check(to *client.Client) bool {
	w := r.world
	for _, c := range r.counters {
		var value int64
		read := w.eventually("the tills are read", func(ctx context.Context) (err error) {
			value, err = to.Counter(c.key).Get(ctx)
			return err
		})
		if known := int64(len(c.replies)); read && (value < known || value > known+c.unsettled) {
			w.violate("%s is %d, after %d increments with a reply and at most %d without one", c.key, value, known, c.unsettled)
		}
	}
	return !w.failed()
}
