package grains_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/reach"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// quickOverflow has limits under which a few items overflow within seconds.
var quickOverflow = actors.MailLimits{Backlog: 50, Inbox: 400, Stuck: 2 * time.Second, Page: 64, FirstRetry: 10 * time.Millisecond}

// brokenSink fails the items of one source until it is repaired.
type brokenSink struct {
	source   string
	repaired atomic.Bool
}

func (b *brokenSink) consume(in flowItem) error {
	if in.From == b.source && !in.IsCopy && !b.repaired.Load() {
		return errBroken
	}
	return nil
}

// ask sends an operator's command to a stage.
func (p *pipelines) ask(method, key, request string) error {
	_, err := p.raw("Stage", method, key, "", quernv1.Encoding_ENCODING_JSON, request)
	return err
}

// storedMessages counts the records of the inboxes in a store's first shard.
func storedMessages(t *testing.T, store storage.Store) (n int) {
	t.Helper()
	err := store.Scan(t.Context(), 0, []byte("m"), []byte("n"), func(_, _ []byte) bool {
		n++
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// TestStuckRecipientStopsNoBroadcast uses the default limits, and has more items than fit into the node's memory.
func TestStuckRecipientStopsNoBroadcast(t *testing.T) {
	t.Parallel()
	const items = flowItems / 2
	source, sink, healthy := keyIn(1, "source"), keyIn(0, "sink"), keyIn(1, "healthy")
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		broken := brokenSink{source: source}
		p := newPipelines(t, store, broken.consume)
		p.start(source, flow{Total: items, Route: []string{sink}, Copy: healthy})
		bubble.Pass(9 * time.Second)
		if n := p.show(healthy).Got; n > stageRoom {
			t.Errorf("the source has sent %d items before the sink was stuck", n)
		}
		p.wantAll(healthy, items)
		wantOnDisk := func() {
			t.Helper()
			if all, _ := p.rt.Backlogs(10); len(all) != 1 || all[0].Key != sink || all[0].Messages > flowChunk || all[0].Uncounted < items-flowChunk {
				t.Errorf("the backlogs are %+v", all)
			}
			if n := len(p.messages("Stage", sink)); n != 1 {
				t.Errorf("%d messages are in memory", n)
			}
		}
		wantOnDisk()
		if !strings.Contains(p.log.String(), "its messages wait on disk") {
			t.Errorf("the log is:\n%s", &p.log)
		}

		p.rt.LosePower()
		p.start(keyIn(1, "innocent"), flow{Total: flowChunk, Route: []string{sink}})
		p.wantAll(sink, flowChunk)
		wantOnDisk()

		broken.repaired.Store(true)
		if err := p.ask(invoke.GrainRetry, sink, strconv.Quote(p.messages("Stage", sink)[0].ID)); err != nil {
			t.Fatal(err)
		}
		p.wantAll(sink, items+flowChunk)
		if all, _ := p.rt.Backlogs(10); len(all) != 0 || storedMessages(t, store) != 0 {
			t.Errorf("the backlogs are %+v, and %d messages are stored", all, storedMessages(t, store))
		}
	})
}

// overflowed returns a node at whose sink the given number of items wait, behind one that fails.
func overflowed(t *testing.T, store storage.Store, broken *brokenSink, sink string, items int) *pipelines {
	t.Helper()
	p := newPipelinesWith(t, actors.Config{Store: store, Mail: quickOverflow}, broken.consume)
	p.start(broken.source, flow{Total: items, Route: []string{sink}})
	bubble.Pass(4 * quickOverflow.Stuck)
	if n, stored := len(p.messages("Stage", sink)), storedMessages(t, store); n != 1 || stored != items {
		t.Fatalf("%d messages are in memory, and %d in the store", n, stored)
	}
	return p
}

// TestSenderContinuesWhileOverflowDrains checks that a sender neither waits for the whole overflow, nor makes it grow.
func TestSenderContinuesWhileOverflowDrains(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		const items = 40 * flowChunk
		broken, sink := &brokenSink{source: keyIn(0, "source")}, keyIn(0, "sink")
		p := overflowed(t, store, broken, sink, items)
		broken.repaired.Store(true)
		for p.show(sink).Got < flowChunk {
			bubble.Pass(10 * time.Millisecond)
		}
		for {
			if _, err := startFlow.Call(t.Context(), p, broken.source, flow{Total: 2 * items, Route: []string{sink}}); !errors.Is(err, failure.Overloaded) {
				break
			}
			bubble.Pass(time.Millisecond)
		}
		for p.show(sink).Got < items*3/4 {
			bubble.Pass(10 * time.Millisecond)
		}
		if added := p.show(broken.source).Sent - items; added < items/8 || added > items*3/4 {
			t.Errorf("the source has added %d items while the sink took %d", added, items*3/4)
		}
		p.wantAll(sink, 2*items)
	})
}

// inboxChanges counts the records of inboxes that a commit writes and deletes.
func inboxChanges(c faultstore.Commit) (written, deleted int) {
	for _, b := range c.Batches {
		for _, r := range b.Records {
			switch {
			case r.Key[0] != 'm':
			case r.Delete:
				deleted++
			default:
				written++
			}
		}
	}
	return written, deleted
}

// TestPageOfOverflowWaitsForBothCommits lets the stuck message succeed while one later message is being committed, and another
// waits for the next commit. A page that is read between those commits would lack the second one, and its span would skip it.
func TestPageOfOverflowWaitsForBothCommits(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		const items = 3 * flowChunk
		limits := quickOverflow
		limits.Page = 2 * items // so that the first page reaches the end of the span
		broken, sink := &brokenSink{source: keyIn(0, "source")}, keyIn(0, "sink")
		retrying, succeed := make(chan struct{}), make(chan struct{})
		cfg := actors.Config{Store: store, Mail: limits, Metrics: metrics.NewSet()}
		p := newPipelinesWith(t, cfg, func(in flowItem) error {
			err := broken.consume(in)
			if err == nil && in.N == 1 {
				close(retrying)
				<-succeed
			}
			return err
		})
		p.start(broken.source, flow{Total: items, Route: []string{sink}})
		bubble.Pass(4 * limits.Stuck)
		broken.repaired.Store(true)
		<-retrying
		bubble.Pass(10 * time.Millisecond)

		reached := reach.Mark(t, "a page that is requested while the grain is committing and dirty")
		var changes atomic.Int64
		store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			written, deleted := inboxChanges(c)
			// The second commit has the stuck message's end, so that has come during the first.
			if written > 0 && changes.Add(1) == 2 && deleted == 1 {
				reached()
			}
			time.Sleep(100 * time.Millisecond)
			return c.Do()
		})
		var calls sync.WaitGroup
		for total := items + 1; total <= items+2; total++ {
			calls.Go(func() {
				if _, err := startFlow.Call(t.Context(), p, broken.source, flow{Total: total, Route: []string{sink}}); err != nil {
					t.Error(err)
				}
			})
			bubble.Pass(10 * time.Millisecond)
		}
		close(succeed)
		calls.Wait()
		p.wantAll(sink, items+2)
		reach.Want(t, cfg.Metrics, reach.Overflow)
	})
}

func TestPurgeRemovesTheOverflow(t *testing.T) {
	t.Parallel()
	for name, crashes := range map[string]bool{"at once": false, "through a crash": true} {
		bubble.Subtest(t, name, func(t *testing.T) {
			store, broken, sink := slowStore(), &brokenSink{source: keyIn(1, "source")}, keyIn(0, "sink")
			p := overflowed(t, store, broken, sink, 20*flowChunk)
			if _, err := purgeStage.Call(t.Context(), p, sink, 0); err != nil {
				t.Fatal(err)
			}
			if storedMessages(t, store) < flowChunk {
				t.Fatal("the purge was complete at once, so the test shows nothing")
			}
			page, err := p.rt.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Stage", Limit: 10})
			if err != nil || strings.Contains(page.String(), "Take") {
				t.Errorf("an export has purged messages, or fails with %v", err)
			}
			if crashes {
				p.rt.LosePower()
			}
			broken.repaired.Store(true)
			p.start(keyIn(1, "later"), flow{Total: flowChunk, Route: []string{sink}})
			bubble.Pass(15 * time.Second)
			p.wantAll(sink, flowChunk)
			if n := storedMessages(t, store); n != 0 {
				t.Errorf("%d messages are stored", n)
			}
		})
	}
}

// A compaction that began earlier would leave the purged messages in the store's files.
func TestCompactionAwaitsThePurgeOfAnOverflow(t *testing.T) {
	t.Parallel()
	for name, disturb := range map[string]func(*pipelines){
		"at once":         func(*pipelines) {},
		"through a crash": func(p *pipelines) { p.rt.LosePower() },
		"during a pause":  (*pipelines).pause,
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			store, sink := slowStore(), keyIn(0, "sink")
			p := overflowed(t, store, &brokenSink{source: keyIn(1, "source")}, sink, 100*flowChunk)
			if _, err := purgeStage.Call(t.Context(), p, sink, 0); err != nil {
				t.Fatal(err)
			}
			disturb(p)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := p.rt.AwaitSweeps(ctx); err != nil {
				t.Fatal(err)
			}
			if n := storedMessages(t, store); n != 0 {
				t.Errorf("%d messages are stored", n)
			}
		})
	}
}

// TestOverflowDeniesNoMessage covers the question after which other grains delete the results of a message's calls.
func TestOverflowDeniesNoMessage(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		sink := keyIn(0, "sink")
		p := overflowed(t, store, &brokenSink{source: keyIn(1, "source")}, sink, 5*flowChunk)
		if err := p.ask(invoke.GrainMessages, sink, `"1-1"`); !errors.Is(err, failure.ConditionFailed) {
			t.Errorf("the question about a message that is not in memory got %v", err)
		}
	})
}

// TestOverflowKeepsTheOrder has senders whose items fail for random times, tiny limits, and crashes.
func TestOverflowKeepsTheOrder(t *testing.T) {
	t.Parallel()
	for seed := range uint64(12) {
		bubble.Subtest(t, fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			sources, each := 1+random.IntN(8), (1+random.IntN(3))*flowChunk
			type item struct {
				from string
				n    int
			}
			failsUntil := make(map[item]time.Time)
			keys := make([]string, sources)
			for i := range keys {
				keys[i] = keyIn(random.Uint32N(2), fmt.Sprint("source", i, "-"))
				for range random.IntN(4) {
					failsUntil[item{keys[i], 1 + random.IntN(each)}] = time.Now().Add(time.Duration(random.IntN(3000)) * time.Millisecond)
				}
			}
			limits := actors.MailLimits{
				Backlog: 1 + random.IntN(30), Inbox: 10 + random.IntN(300), Page: 1 + random.IntN(40),
				Stuck: time.Duration(1+random.IntN(300)) * time.Millisecond, FirstRetry: 5 * time.Millisecond,
			}
			store, sink := slowStore(), keyIn(0, "sink")
			p := newPipelinesWith(t, actors.Config{Store: store, Mail: limits}, func(in flowItem) error {
				if time.Now().Before(failsUntil[item{in.From, in.N}]) {
					return errBroken
				}
				return nil
			})
			for _, key := range keys {
				p.start(key, flow{Total: each, Route: []string{sink}, Delay: time.Duration(100+random.IntN(1500)) * time.Millisecond})
			}
			for range random.IntN(4) {
				bubble.Pass(time.Duration(random.IntN(1500)) * time.Millisecond)
				p.rt.LosePower()
			}
			p.wantAll(sink, sources*each)
			bubble.Pass(time.Second)
			if n := storedMessages(t, store); n != 0 {
				t.Errorf("%d messages are stored", n)
			}
		})
	}
}

// TestRepairedSenderLeavesNothingCounted has a second sender that stays stuck, so the overflow does not end.
func TestRepairedSenderLeavesNothingCounted(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		const items = 10 * flowChunk
		first, second, sink := &brokenSink{source: keyIn(0, "first")}, &brokenSink{source: keyIn(0, "second")}, keyIn(0, "sink")
		p := newPipelinesWith(t, actors.Config{Store: store, Mail: quickOverflow}, func(in flowItem) error { return errors.Join(first.consume(in), second.consume(in)) })
		p.start(first.source, flow{Total: items, Route: []string{sink}, Delay: time.Second})
		p.start(second.source, flow{Total: 3 * items, Route: []string{sink}, Delay: time.Second})
		bubble.Pass(5 * quickOverflow.Stuck)
		first.repaired.Store(true)
		for p.show(sink).Got == 0 {
			bubble.Pass(time.Millisecond)
		}
		p.start(first.source, flow{Total: 3 * items, Route: []string{sink}, Delay: time.Millisecond})
		p.wantAll(sink, 3*items)
		if all, _ := p.rt.Backlogs(1); len(all) != 1 || all[0].Messages > flowChunk {
			t.Errorf("the backlogs are %+v", all)
		}
	})
}

func TestFirstSuccessRetriesAllStuckSenders(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		const sources = 5
		var repaired atomic.Bool
		sink := keyIn(0, "sink")
		p := newPipelinesWith(t, actors.Config{Store: store, Mail: quickOverflow}, func(flowItem) error {
			if repaired.Load() {
				return nil
			}
			return errBroken
		})
		for i := range sources {
			p.start(fmt.Sprint("source", i), flow{Total: flowChunk, Route: []string{sink}, Delay: time.Second})
		}
		bubble.Pass(time.Minute)
		repaired.Store(true)
		if err := p.ask(invoke.GrainRetry, sink, strconv.Quote(p.messages("Stage", sink)[0].ID)); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		if n := p.show(sink).Got; n != sources*flowChunk {
			t.Errorf("%d items have arrived", n)
		}
	})
}

func TestPauseMakesNoGrainStuck(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return slowStore() }, func(t *testing.T, store *faultstore.Store) {
		source, sink := keyIn(0, "source"), keyIn(0, "sink")
		p := newPipelinesWith(t, actors.Config{Store: store, Mail: quickOverflow}, new(sluggish).consume)
		p.start(source, flow{Total: flowItems, Route: []string{sink}})
		bubble.Pass(time.Second)
		p.pause()
		bubble.Pass(2 * quickOverflow.Stuck)
		p.resume()
		bubble.Pass(time.Second)
		if n := p.show(source).Sent; n > 2*quickOverflow.Inbox || strings.Contains(p.log.String(), "WARN") {
			t.Errorf("the source has sent %d items, and the log is:\n%s", n, &p.log)
		}
	})
}
