package workflow

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// bareQueue is a queue for workers whose turns a test makes by itself, and which has no other methods.
type bareQueue struct {
	*grainstest.World

	t      *testing.T
	change func(*queueTurn)
	ticks  int
}

var bareTurn = grains.Write[none, none]("Bare", "Turn")

func newBareQueue(t *testing.T, l Limits) *bareQueue {
	t.Helper()
	b, k := &bareQueue{t: t}, &queueKind{limits: l}
	NewQueue[int, int]("Bare").bind(k)
	b.World = grainstest.New(t, grains.New("Bare",
		queueCommand(k, bareTurn, func(q *queueTurn, _ none) error {
			b.change(q)
			return nil
		}),
		queueCommand(k, k.tick, func(q *queueTurn, in none) error {
			before := q.timers.Len(q.t)
			err := q.runTimers(in)
			if handled := before - q.timers.Len(q.t); handled > queueBatch {
				t.Errorf("one turn has handled %d timers", handled)
			}
			b.ticks++
			return err
		}),
	).Keeps(k.all()...))
	return b
}

func (b *bareQueue) turn(change func(*queueTurn)) {
	b.t.Helper()
	b.change = change
	if _, err := bareTurn.Call(b.t.Context(), b, "main", none{}); err != nil {
		b.t.Fatal(err)
	}
	b.Settle()
}

// add adds n jobs, in n groups.
func (b *bareQueue) add(n int, at time.Time) {
	b.turn(func(q *queueTurn) {
		for group := range n {
			_ = q.add(&jobState{Key: "key"}, rawJob{Request: fmt.Append(nil, group), ID: fmt.Sprint(q.nextSeq()), Group: fmt.Sprint(group), At: at})
		}
	})
}

// work takes and finishes up to 100 jobs, and checks their number and their order.
func (b *bareQueue) work(want int) {
	b.t.Helper()
	var leases []Lease[int]
	b.turn(func(q *queueTurn) {
		leases = leaseJobs[int](q, leasesPerTake)
		for _, l := range leases {
			_ = finishLease(q, Outcome[int]{Token: l.Token})
		}
	})
	if len(leases) != want {
		b.t.Fatalf("%d jobs have started, want %d", len(leases), want)
	}
	for i, l := range leases {
		if l.Request != i {
			b.t.Fatalf("job %d has started at position %d", l.Request, i)
		}
	}
}

func TestQueueHandlesTimersInBatches(t *testing.T) {
	t.Parallel()
	b := newBareQueue(t, Limits{})
	b.add(100, b.Now().Add(time.Hour))
	b.Advance(time.Hour)
	b.work(100)
}

func TestQueueForgetsIdleGroups(t *testing.T) {
	t.Parallel()
	b := newBareQueue(t, Limits{Group: Limit{Starts: 1, Per: time.Second}})
	b.add(50, time.Time{})
	b.work(50)
	b.Advance(time.Second)
	b.turn(func(q *queueTurn) {
		left := q.groups.Len(q.t) + q.rotation.Len(q.t) + q.line.Len(q.t) + q.ages.Len(q.t) + q.timers.Len(q.t) + q.bodies.Len(q.t)
		if left != 0 {
			t.Errorf("%d entries are left", left)
		}
	})
	b.Advance(time.Minute)
	ticks := b.ticks
	b.Advance(time.Hour)
	if b.ticks != ticks {
		t.Error("the empty queue still has a reminder")
	}
}

func TestQueueReplacesALostReminder(t *testing.T) {
	t.Parallel()
	b := newBareQueue(t, Limits{})
	b.add(1, b.Now().Add(time.Hour))
	b.turn(func(q *queueTurn) { q.t.Cancel("tick") })
	b.Advance(2 * time.Hour)
	b.work(0)
	b.work(1)
}

// An import can bring a queue from a store whose clock was ahead.
func TestQueueRecoversFromAWrongClock(t *testing.T) {
	t.Parallel()
	limit := Limit{Starts: 1, Per: time.Second}
	b := newBareQueue(t, Limits{Total: limit, Group: limit})
	b.add(1, time.Time{})
	b.add(1, time.Time{})
	b.turn(func(q *queueTurn) {
		q.now += (24 * time.Hour).Milliseconds()
		leases := leaseJobs[int](q, 1)
		_ = finishLease(q, Outcome[int]{Token: leases[0].Token})
	})
	b.work(0)
	b.Advance(2 * time.Second)
	b.work(1)
}
