package grains_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// A stage is the source, a forwarder or the sink of a pipeline.
type stage struct {
	Sent, Got, Pokes int
	// Last has the number of the latest item of each source, and Late counts the items that have not followed it.
	Last map[string]int
	Late int
}

// A flow is the order to send items along a route, in chunks.
type flow struct {
	Total int
	Route []string
	// Next says what continues the loop: a message, a "reminder" or a "task". "slow" gives the forwarders slow handlers.
	Next string
	// Copy is a further sink, which gets each item directly.
	Copy string
	// Delay postpones the first chunk.
	Delay time.Duration
}

type flowItem struct {
	From   string
	N      int
	Route  []string
	Slow   bool
	IsCopy bool
}

var (
	startFlow  = grains.Write[flow, int]("Stage", "Start")
	fetchFlow  = grains.NewTask[flow, int]("Stage", "Fetch")
	passItem   = grains.Write[flowItem, int]("Stage", "Pass")
	passSlowly = grains.Write[flowItem, int]("Stage", "PassSlowly")
	takeItem   = grains.Write[flowItem, int]("Stage", "Take")
	pokeStage  = grains.Write[string, int]("Stage", "Poke")
	purgeStage = grains.Write[int, int]("Stage", "Purge")
	showStage  = grains.Read[int, stage]("Stage", "Show")
)

const (
	flowChunk = 100
	flowItems = 200 * flowChunk
	// stageRoom is more than a stage can hold, including the items in transit.
	stageRoom = 7000
	// A forwarder refuses the items for refusingStage.
	refusingStage = "nobody"
)

func (in flowItem) pass(t grains.AnyTurn) (int, error) {
	to, method := in.Route[0], takeItem
	if to == refusingStage {
		return 0, failure.Refusal("NO")
	}
	in.Route = in.Route[1:]
	if len(in.Route) > 0 {
		method = map[bool]grains.WriteMethod[flowItem, int]{false: passItem, true: passSlowly}[in.Slow]
	}
	method.Send(t, to, in)
	return 0, nil
}

func (s *stage) produce(t *grains.Turn, f flow) (int, error) {
	if delay := f.Delay; delay > 0 {
		f.Delay = 0
		startFlow.Send(t, t.Key(), f, grains.After(delay))
		return 0, nil
	}
	for range min(flowChunk, f.Total-s.Sent) {
		s.Sent++
		_, _ = flowItem{From: t.Key(), N: s.Sent, Route: f.Route, Slow: f.Next == "slow"}.pass(t)
		if f.Copy != "" {
			takeItem.Send(t, f.Copy, flowItem{From: t.Key(), N: s.Sent, IsCopy: true})
		}
	}
	switch {
	case s.Sent == f.Total:
	case f.Next == "task":
		fetchFlow.Start(t, f)
	case f.Next == "reminder":
		startFlow.Send(t, t.Key(), f, grains.After(0))
	default:
		startFlow.Send(t, t.Key(), f)
	}
	return 0, nil
}

// pipelines is a node of two shards, which has so little memory that an inbox has no room for 3,000 messages.
type pipelines struct {
	*rig

	log mailLog
}

// newPipelines starts a node whose sinks call a function for each item.
func newPipelines(t *testing.T, store storage.Store, consume func(flowItem) error) *pipelines {
	t.Helper()
	return newPipelinesWith(t, actors.Config{Store: store, MemoryBudget: 4 << 20}, consume)
}

func newPipelinesWith(t *testing.T, cfg actors.Config, consume func(flowItem) error) *pipelines {
	t.Helper()
	p := new(pipelines)
	cfg.Logger = p.log.logger()
	p.rig = newShardedRig(t, cfg, grains.New("Stage",
		grains.OnWrite(startFlow, (*stage).produce),
		grains.OnTask(fetchFlow, func(*grains.TaskTurn, flow) (int, error) { return 0, nil },
			func(s *stage, t *grains.Turn, r grains.Result[flow, int]) error {
				_, err := s.produce(t, r.Request)
				return err
			}),
		grains.OnWrite(passItem, func(_ *stage, t *grains.Turn, in flowItem) (int, error) { return in.pass(t) }),
		grains.OnWrite(passSlowly, func(_ *stage, t *grains.SlowTurn, in flowItem) (int, error) { return in.pass(t) }),
		grains.OnWrite(takeItem, func(s *stage, _ *grains.SlowTurn, in flowItem) (int, error) {
			if s.Last == nil {
				s.Last = make(map[string]int)
			}
			s.Got++
			if in.N != s.Last[in.From]+1 {
				s.Late++
			}
			s.Last[in.From] = in.N
			return 0, consume(in)
		}),
		grains.OnWrite(pokeStage, func(s *stage, t *grains.Turn, other string) (int, error) {
			s.Pokes++
			if other != "" {
				pokeStage.Send(t, other, "")
				pokeStage.Send(t, t.Key(), "", grains.After(time.Millisecond))
			}
			return 0, nil
		}),
		grains.OnWrite(purgeStage, func(_ *stage, t *grains.Turn, _ int) (int, error) {
			t.Purge()
			return 0, nil
		}),
		grains.OnRead(showStage, func(s *stage, _ *grains.View, _ int) (stage, error) { return *s, nil })))
	return p
}

// Invoke implements handles.Invoker for both shards.
func (p *pipelines) Invoke(ctx context.Context, op *handles.Operation) error {
	_, err := p.rt.Invoke(ctx, keyspace.Shard(op.Key, 2), &actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, ReadOnly: !op.Method.Write, Command: op.Request, Reply: op.Reply,
	})
	return err
}

func (p *pipelines) start(key string, f flow) {
	p.t.Helper()
	if _, err := startFlow.Call(p.t.Context(), p, key, f); err != nil {
		p.t.Fatal(err)
	}
}

func (p *pipelines) show(key string) stage {
	p.t.Helper()
	s, err := showStage.Call(p.t.Context(), p, key, 0)
	if err != nil {
		p.t.Fatal(err)
	}
	return s
}

// wantAll waits until a sink has got a number of items, each once and in order.
func (p *pipelines) wantAll(sink string, items int) {
	p.t.Helper()
	for i := 0; i < 120 && p.show(sink).Got < items; i++ {
		bubble.Pass(time.Second)
	}
	if s := p.show(sink); s.Got != items || s.Late != 0 {
		p.t.Errorf("%d of %d items have arrived, %d out of order; the log is:\n%s", s.Got, items, s.Late, &p.log)
	}
}

// sluggish is a sink that takes 10 ms for each item, until it is told to hurry.
type sluggish struct{ hurry atomic.Bool }

func (s *sluggish) consume(flowItem) error {
	if !s.hurry.Load() {
		time.Sleep(10 * time.Millisecond)
	}
	return nil
}

func TestSlowSinkSlowsItsPipeline(t *testing.T) {
	t.Parallel()
	source, near, far, middle := keyIn(0, "source"), keyIn(0, "sink"), keyIn(1, "sink"), keyIn(0, "middle")
	for name, f := range map[string]flow{
		"same shard":     {Route: []string{near}},
		"reminders":      {Route: []string{far}, Next: "reminder"},
		"tasks":          {Route: []string{far}, Next: "task"},
		"forwarder":      {Route: []string{middle, far}},
		"slow forwarder": {Route: []string{middle, far}, Next: "slow"},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			var sink sluggish
			p, last := newPipelines(t, slowStore(), sink.consume), f.Route[len(f.Route)-1]
			f.Total = flowItems
			p.start(source, f)
			bubble.Pass(10 * time.Second)
			if lead := p.show(source).Sent - p.show(last).Got; lead > stageRoom*len(f.Route) {
				t.Errorf("the source leads by %d items", lead)
			}
			if _, err := pokeStage.Call(t.Context(), p, source, middle); err != nil {
				t.Errorf("a call of the waiting source: %v", err)
			}
			bubble.Pass(time.Second)
			if n := p.show(source).Pokes; n != 2 {
				t.Errorf("the call and the reminder of the waiting source have run %d times", n)
			}
			sink.hurry.Store(true)
			p.wantAll(last, flowItems)
			if strings.Contains(p.log.String(), "WARN") {
				t.Errorf("the log is:\n%s", &p.log)
			}
		})
	}
}

func TestStuckSinkStopsOnlyItsSenders(t *testing.T) {
	t.Parallel()
	source, middle, sink, other := keyIn(0, "source"), keyIn(1, "middle"), keyIn(0, "sink"), keyIn(1, "other")
	for name, hangs := range map[string]bool{"it fails": false, "it hangs": true} {
		bubble.Subtest(t, name, func(t *testing.T) {
			repaired := time.Now().Add(20 * time.Second)
			p := newPipelines(t, slowStore(), func(in flowItem) error {
				if left := time.Until(repaired); in.From == source && in.N == 5 && left > 0 {
					if !hangs {
						return errBroken
					}
					time.Sleep(left)
				}
				return nil
			})
			p.start(source, flow{Total: flowItems, Route: []string{middle, sink}})
			bubble.Pass(10 * time.Second)
			if sent := p.show(source).Sent; sent > 2*stageRoom {
				t.Errorf("the source has sent %d items", sent)
			}
			if all, _ := p.rt.Backlogs(10); hangs && (len(all) != 1 || all[0].Key != sink) {
				t.Errorf("the backlogs are %+v, want only the sink's", all)
			}
			if _, err := pokeStage.Call(t.Context(), p, other, source); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(time.Second)
			if p.show(source).Pokes != 1 {
				t.Error("the message of another sender waits at the source")
			}
			p.wantAll(sink, flowItems)
		})
	}
}

func TestManySendersWaitForOneSink(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		var slow sluggish
		p, sink := newPipelines(t, store, slow.consume), keyIn(0, "sink")
		const sources, each = 50, 4 * flowChunk
		for i := range sources {
			p.start(keyIn(0, fmt.Sprint("source", i, "-")), flow{Total: each, Route: []string{sink}, Delay: time.Second})
		}
		bubble.Pass(5 * time.Second)
		if all, _ := p.rt.Backlogs(1); len(all) == 1 && all[0].Messages > stageRoom {
			t.Errorf("the backlog is %+v", all)
		}
		slow.hurry.Store(true)
		p.wantAll(sink, sources*each)
	})
}

// TestOthersCannotStarveALoop keeps the backlog of the sink large with messages from calls.
func TestOthersCannotStarveALoop(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		p, source, sink := newPipelines(t, store, new(sluggish).consume), keyIn(0, "source"), keyIn(1, "sink")
		others := 0
		for second := range 70 {
			for others*flowChunk+p.show(source).Sent-p.show(sink).Got < 1500 {
				others++
				p.start(fmt.Sprint("other", others), flow{Total: flowChunk, Route: []string{sink}})
			}
			if second == 0 {
				p.start(source, flow{Total: flowItems, Route: []string{sink}})
			}
			bubble.Pass(time.Second)
		}
		if n := p.show(source).Sent; n < 9*flowChunk || n > 20*flowChunk {
			t.Errorf("the loop has sent %d items", n)
		}
	})
}

// TestWaitingCycleGoesOn fills the inboxes of two grains with items that each must pass to the other.
func TestWaitingCycleGoesOn(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		p, a, b, sink := newPipelines(t, store, func(flowItem) error { return nil }), keyIn(0, "a"), keyIn(1, "b"), keyIn(1, "sink")
		p.start(keyIn(0, "left"), flow{Total: flowItems / 2, Route: []string{a, b, a, b, sink}})
		p.start(keyIn(1, "right"), flow{Total: flowItems / 2, Route: []string{b, a, b, a, sink}})
		p.wantAll(sink, flowItems)
	})
}

func TestWaitingLoopSurvivesACrash(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		var slow sluggish
		p, sink := newPipelines(t, store, slow.consume), keyIn(1, "sink")
		p.start(keyIn(0, "source"), flow{Total: flowItems / 2, Route: []string{sink}})
		bubble.Pass(time.Second)
		p.rt.LosePower()
		slow.hurry.Store(true)
		p.wantAll(sink, flowItems/2)
	})
}

func TestLoopWaitsForASinkThatIsAway(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		p, source, sink := newPipelines(t, store, func(flowItem) error { return nil }), keyIn(0, "source"), keyIn(1, "sink")
		var back atomic.Bool
		store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
			if b.Shard == 1 && !back.Load() {
				return storage.Refused, false
			}
			return storage.Done, true
		})
		p.start(source, flow{Total: flowItems, Route: []string{sink}})
		bubble.Pass(10 * time.Second)
		if n := p.show(source).Sent; n > 4000+flowChunk {
			t.Errorf("%d items are in transit", n)
		}
		if _, err := pokeStage.Call(t.Context(), p, source, keyIn(1, "bystander")); err != nil {
			t.Errorf("the loop's messages count against a call: %v", err)
		}
		back.Store(true)
		p.wantAll(sink, flowItems)
	})
}

// TestManyFailingSendersAreRetried has more failing senders than an inbox visits in each turn.
func TestManyFailingSendersAreRetried(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		const sources, each = 300, 3
		repaired, sink := time.Now().Add(10*time.Second), keyIn(0, "sink")
		p := newPipelines(t, store, func(in flowItem) error {
			if in.From != "innocent" && time.Now().Before(repaired) {
				return errBroken
			}
			return nil
		})
		for i := range sources {
			p.start(fmt.Sprint("source", i), flow{Total: each, Route: []string{sink}})
		}
		bubble.Pass(3 * time.Second)
		p.start("innocent", flow{Total: flowChunk, Route: []string{sink}})
		bubble.Pass(time.Second)
		if n := p.show(sink).Got; n != flowChunk {
			t.Errorf("%d items of the innocent sender have arrived", n)
		}
		p.wantAll(sink, sources*each+flowChunk)
	})
}

func TestLoopWaitsForItsUnhandledRefusals(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		p, source := newPipelinesWith(t, actors.Config{Store: store}, nil), keyIn(0, "source")
		p.start(source, flow{Total: flowItems, Route: []string{keyIn(0, "middle"), refusingStage}})
		bubble.Pass(5 * time.Second)
		if n := p.show(source).Sent; n < 10_000 || n > 11_000 {
			t.Errorf("the source has sent %d items", n)
		}
	})
}

// TestOutboxesShareTheBudget pauses a node whose shards could each fill half of its room with messages in transit.
func TestOutboxesShareTheBudget(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "16 shards", func(t *testing.T) {
		const budget, padding = 32 << 20, 200 << 10
		p := newPress(t, actors.Config{Store: faultstore.Durable(16), MemoryBudget: budget})
		p.rig().pause()
		accepted := 0
		for _, key := range readerKeys(500) {
			err := p.tryAt(key, func(_ *paper, t *grains.Turn) error {
				if keyspace.Shard(key, 16) != keyspace.Shard("far", 16) {
					receiveSlowly.Send(t, "far", strings.Repeat("x", padding))
				}
				return nil
			})
			if err == nil {
				accepted += padding
			} else if !errors.Is(err, failure.Overloaded) {
				t.Fatal(err)
			}
			bubble.Pass(20 * time.Millisecond)
		}
		if accepted < budget/2 || accepted > budget {
			t.Errorf("the node has accepted %d bytes, with a budget of %d", accepted, budget)
		}
	})
}
