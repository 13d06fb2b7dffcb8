package actors

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// queueRig has the counts of one shard, and no runtime.
type queueRig struct {
	pool            callPool
	ready           callList
	node            nodeWaitCount
	waiting, parked waitCount
}

func newQueueRig() *queueRig {
	r := &queueRig{pool: callPool{activity: new(measurements)}}
	r.waiting = newWaitCount(&r.ready, nil)
	r.parked = newWaitCount(&r.ready, &r.node)
	return r
}

// call returns a call that passes its result to done.
func (r *queueRig) call(key string, done func(error)) *call {
	c := r.pool.get()
	c.key = key
	c.done = closing(func(_ uint64, err error) { done(err) })
	return c
}

func keysOf(q *waitQueue) (keys []string) {
	for c := range q.all {
		keys = append(keys, c.key)
	}
	return keys
}

// TestWaitQueueAgainstSlices applies random operations to four queues, and to slices that model them.
func TestWaitQueueAgainstSlices(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 20) {
		random, r := rand.New(rand.NewPCG(seed, 0)), newQueueRig()
		var (
			queues                     [4]waitQueue
			model                      [4][]string
			ready, failed, wantFailure []string
		)
		counts := [4]*waitCount{&r.waiting, &r.waiting, &r.parked, &r.parked}
		for n := range 500 {
			i, j := random.IntN(4), random.IntN(4)
			q := &queues[i]
			switch random.IntN(12) {
			case 0:
				q.resume()
				ready = append(ready, model[i]...)
				model[i] = nil
			case 1:
				q.resumeFirst()
				ready = slices.Concat(model[i], ready)
				model[i] = nil
			case 2:
				digit := byte('0' + random.IntN(10))
				match := func(key string) bool { return key[len(key)-1] >= digit }
				matched := q.extract(func(c *call) bool { return match(c.key) })
				matched.fail(errStopping)
				for _, key := range model[i] {
					if match(key) {
						wantFailure = append(wantFailure, key)
					}
				}
				model[i] = slices.DeleteFunc(model[i], match)
			case 3:
				q.handOver(counts[j], &queues[j])
				moved := model[i]
				model[i] = nil
				model[j] = append(model[j], moved...)
			case 4, 5:
				if q.len() > 0 {
					at := random.IntN(q.len())
					q.remove(slices.Collect(q.all)[at])
					model[i] = slices.Delete(model[i], at, at+1)
				}
			default:
				key := strconv.Itoa(n)
				q.add(counts[i], r.call(key, func(error) { failed = append(failed, key) }))
				model[i] = append(model[i], key)
			}

			for k := range queues {
				if got := keysOf(&queues[k]); !slices.Equal(got, model[k]) || queues[k].len() != len(got) {
					t.Fatalf("operation %d: queue %d has %v and the length %d, want %v", n, k, got, queues[k].len(), model[k])
				}
			}
			parked := len(model[2]) + len(model[3])
			got := [3]int{r.waiting.len(), r.parked.len(), r.node.len()}
			if want := [3]int{len(model[0]) + len(model[1]), parked, parked}; got != want {
				t.Fatalf("operation %d: the counts are %v, want %v", n, got, want)
			}
		}
		if got := keysOf(&waitQueue{calls: r.ready}); !slices.Equal(got, ready) {
			t.Errorf("the resumed calls are %v, want %v", got, ready)
		}
		if !slices.Equal(failed, wantFailure) {
			t.Errorf("the failed calls are %v, want %v", failed, wantFailure)
		}
	}
}

// TestWaitQueueGrowsWhileItFails checks that the completion of a call may add another call to its queue.
func TestWaitQueueGrowsWhileItFails(t *testing.T) {
	t.Parallel()
	r := newQueueRig()
	var q waitQueue
	var result error
	q.add(&r.waiting, r.call("first", func(err error) {
		result = err
		q.add(&r.waiting, r.call("second", func(error) { t.Error("the second call has failed too") }))
	}))
	q.fail(errStopping)
	if !errors.Is(result, errStopping) {
		t.Errorf("the first call got %v, want %v", result, errStopping)
	}
	if got := keysOf(&q); !slices.Equal(got, []string{"second"}) || r.waiting.len() != 1 {
		t.Errorf("the queue has %v and the count is %d, want only the second call", got, r.waiting.len())
	}
}

// TestWaitQueuePins checks that a grain stays resident until the last resumed call has had its turn.
func TestWaitQueuePins(t *testing.T) {
	t.Parallel()
	r, g := newQueueRig(), new(grain)
	q := &g.extras().loadWaiters
	q.add(&r.waiting, r.pool.get())
	q.add(&r.waiting, r.pool.get())
	q.pin(g)
	q.resume()
	for range 2 {
		if g.extra == nil || !g.extra.awaited() {
			t.Fatal("the grain is not awaited, although a resumed call has not run")
		}
		c := r.ready.pop()
		if !c.accepted {
			t.Error("a call that has waited is not admitted")
		}
		c.release()
	}
	if g.extra != nil {
		t.Errorf("the grain still has %d pins", g.extra.pins)
	}
}
