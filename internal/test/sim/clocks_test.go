package sim_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/grains"
)

// This file has the faults of the time of day, and the checks of docs/reference/clocks.md. The other workloads
// run meanwhile, and none of their guarantees may depend on the clock.

const (
	// longestLead is the most by which the clocks of all machines are ahead together. The shards must lose
	// that lead within progressBound, which takes ten times as long.
	longestLead = 14 * time.Second
	// slowStart is how far the clocks are behind at the start of some runs. Together with longestLead, it
	// is less than the five minutes after which a session expires if its first write has not arrived.
	slowStart = 4 * time.Minute
	// clockPrecision is more than the difference that a shard leaves alone.
	clockPrecision = 200 * time.Millisecond

	followedClock path = "shard that is ahead of the true time"
)

var (
	jumpForward  = fault{"clocks ahead", strike.setClocksAhead}
	jumpBack     = fault{"clocks behind", strike.setClocksBehind}
	loneClock    = fault{"one clock apart", strike.setOneClock}
	correctClock = fault{"corrected clocks", strike.correctClocks}
)

// wallClock is the time of day of a machine.
type wallClock struct {
	unset   atomic.Bool  // the clock has been behind by slowStart since the run began
	wrongBy atomic.Int64 // the effect of the current fault
}

func (c *wallClock) now() time.Time {
	off := time.Duration(c.wrongBy.Load())
	if c.unset.Load() {
		off -= slowStart
	}
	return time.Now().Round(0).Add(off)
}

// withClockFaults returns the plan with faults of clocks in its first phase, which has the given length.
func (p plan) withClockFaults(length time.Duration) plan {
	d := newDice(p.seed, 3)
	kinds := []*fault{&jumpForward, &jumpBack}
	if p.standalone == nil {
		kinds = append(kinds, &loneClock, &loneClock)
	}
	if d.oneIn(2) {
		p.schedule = append(p.schedule, event{at: d.upTo(length / 2), lasts: d.upTo(length / 4), kind: &correctClock, variant: d.IntN(1 << 10)})
	}
	for range 2 + d.IntN(3) {
		p.schedule = append(p.schedule, event{
			at: d.upTo(length), lasts: length/8 + d.upTo(length/4), kind: oneOf(d, kinds...),
			node: d.IntN(60), leader: d.oneIn(3), variant: d.IntN(1 << 10),
		})
	}
	slices.SortFunc(p.schedule, byTime)
	return p
}

// lead returns the most by which the time of a shard may be ahead of the true time.
func (p plan) lead() time.Duration {
	if p.uses(wrongClocks) {
		return longestLead
	}
	return 0
}

// setClocks makes the clocks of some machines wrong for the event's duration. Only one such fault is active at
// a time, so that most voters always agree.
func (s strike) setClocks(machines []*machine, by time.Duration) bool {
	if !s.clocks.try() {
		return false
	}
	defer s.clocks.release()
	set := func(by time.Duration) {
		for _, m := range machines {
			m.wall.wrongBy.Store(int64(by))
		}
	}
	set(by)
	return s.until(func() { set(0) })
}

func (s strike) setClocksAhead() bool {
	return s.setClocks(s.machines, oneOf(newDice(uint64(s.variant), 0), time.Second, 6*time.Second, longestLead))
}

func (s strike) setClocksBehind() bool {
	return s.setClocks(s.machines, -oneOf(newDice(uint64(s.variant), 0), time.Second, time.Minute, 365*24*time.Hour))
}

// setOneClock sets one clock apart. Its node may follow it only while the difference is small.
func (s strike) setOneClock() bool {
	d := newDice(uint64(s.variant), 0)
	by := oneOf(d, controller.MaxSkew-time.Second, 2*controller.MaxSkew, time.Hour, 365*24*time.Hour)
	return s.setClocks([]*machine{s.victim}, oneOf(d, by, by, -by))
}

// correctClocks sets the clocks that have been behind since the start, one after another.
func (s strike) correctClocks() bool {
	s.clocks.take()
	defer s.clocks.release()
	d := newDice(uint64(s.variant), 0)
	for _, i := range d.Perm(len(s.machines)) {
		s.machines[i].wall.unset.Store(false)
		pass(s.lasts / time.Duration(len(s.machines)))
	}
	return true
}

// A sundial is a grain that tells its time. Its state is the time that it has told last.
var tellTime = grains.Write[none, told]("Sundial", "Tell")

type told struct {
	// Back is how far the time has gone back since the last call, and Lead how far it is ahead of the true time.
	Back, Lead time.Duration
}

func sundialKind() *grains.Kind {
	return grains.New("Sundial", grains.OnWrite(tellTime, func(last *int64, t *grains.Turn, _ none) (told, error) {
		back := time.UnixMilli(*last).Sub(t.Now())
		*last = t.Now().UnixMilli()
		return told{Back: max(0, back), Lead: time.Until(t.Now())}, nil
	}))
}

// grainTimes checks that the time of a grain never goes back, follows no clock that is far apart from the others,
// and becomes right again.
type grainTimes struct {
	world *world
	keys  func() []string
}

func newGrainTimes(w *world) *grainTimes {
	return &grainTimes{w, sync.OnceValue(func() []string { return keyOfEachShard(w.shards, 4) })}
}

func (*grainTimes) begin() int { return 1 }

func (l *grainTimes) ask(ctx context.Context, c *client.Client, key string) (lead time.Duration, _ error) {
	got, err := tellTime.Call(ctx, c, key, none{})
	if err != nil {
		return 0, err
	}
	if got.Back > 0 || got.Lead > longestLead+clockPrecision {
		l.world.violate("the time of %s has gone back by %v, and is ahead by %v", key, got.Back, got.Lead)
	}
	if got.Lead > clockPrecision {
		l.world.take(followedClock)
	}
	return got.Lead, nil
}

func (l *grainTimes) operate(k *worker) {
	k.try(func(ctx context.Context) error {
		_, err := l.ask(ctx, k.client, oneOf(k.dice, l.keys()...))
		return err
	})
}

func (l *grainTimes) check(c *client.Client) bool {
	return l.world.eventually("the time of all shards is right", func(ctx context.Context) error {
		for _, key := range l.keys() {
			lead, err := l.ask(ctx, c, key)
			if err != nil {
				return err
			}
			if lead.Abs() > clockPrecision {
				return fmt.Errorf("the time of %s is off by %v", key, lead)
			}
		}
		return nil
	})
}
