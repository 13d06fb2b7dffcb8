package node_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/workflow"
)

// These tests move shards under running attempts.

// speech is the request of a task that writes a word to its grain each second.
type speech struct {
	Words         int
	Once, Reports bool
	Deaf          bool   // it ignores its context and its errors
	Pays          bool   // it also writes to another grain, which needs the intent log
	Silence       int    // the seconds for which it makes no call, after its words
	Timeout       int    // in seconds
	End           string // of the first attempt; see endSpeech
}

// speaker is the state of the kind Speaker.
type speaker struct {
	Words   []int // the number of the attempt that has written each
	Paid    int
	Results []string
	Node    string // set by the method Show
}

const errBooed = failure.Refusal("BOOED")

var (
	speak       = grains.NewTask[speech, string]("Speaker", "Speak")
	beginSpeech = grains.Write[speech, int]("Speaker", "Begin")
	addWord     = grains.Write[int, int]("Speaker", "Add")
	paySpeaker  = grains.Write[int, int]("Speaker", "Pay")
	hush        = grains.Write[bool, int]("Speaker", "Hush") // true purges the grain
	showSpeaker = grains.Read[int, speaker]("Speaker", "Show")
)

// performance is what a test knows about an attempt.
type performance struct {
	node           string
	began, stopped time.Time // stopped is when its context has ended
	cause          error     // of that end
	failed         []error   // of its calls
}

// theater is a cluster of three nodes that serve the kind Speaker.
type theater struct {
	*members

	nodes  map[string]*testnode.Process
	stores sync.Map     // by the names of the nodes
	values atomic.Int32 // the number of local values

	mu       sync.Mutex
	attempts map[string][]*performance // by key
}

func inTheater(t *testing.T, store string, features cluster.Features, test func(w *theater)) {
	t.Helper()
	inMembers(t, store, func(m *members) {
		w := &theater{members: m, nodes: make(map[string]*testnode.Process), attempts: make(map[string][]*performance)}
		m.adjust = func(cfg *node.Config) { cfg.Kinds = append(w.libraryKinds(cfg.Node), w.kind(cfg.Node)) }
		m.runtime = func(cfg *actors.Config) { w.stores.Store(cfg.Node, cfg.Store) }
		for i, p := range m.openAll(features, features, features) {
			w.nodes[fmt.Sprint("n", i+1)] = p
		}
		test(w)
	})
}

func (w *theater) kind(name string) *grains.Kind {
	microphone := grains.NewLocal(func(context.Context, string) (int32, error) { return w.values.Add(1), nil }, func(int32) { w.values.Add(-1) })
	attempt := func(t *grains.TaskTurn, s speech) (string, error) { return w.perform(t, s, name, microphone) }
	return grains.New("Speaker", grains.OnTask(speak, attempt, (*speaker).ended),
		grains.OnWrite(beginSpeech, func(_ *speaker, t *grains.Turn, s speech) (int, error) {
			task, options := speak, []grains.SendOption{grains.Named("speech")}
			if s.Once {
				task = task.AtMostOnce()
			}
			if s.Reports {
				task = task.ReportsCancellation()
			}
			if s.Timeout != 0 {
				options = append(options, grains.Timeout(time.Duration(s.Timeout)*time.Second))
			}
			if s.End != "" || s.Timeout != 0 {
				options = append(options, grains.Attempts(1))
			}
			task.Start(t, s, options...)
			return 0, nil
		}),
		grains.OnWrite(addWord, func(s *speaker, _ *grains.Turn, attempt int) (int, error) {
			s.Words = append(s.Words, attempt)
			return 0, nil
		}),
		grains.OnWrite(paySpeaker, func(s *speaker, _ *grains.Turn, _ int) (int, error) { s.Paid++; return 0, nil }),
		grains.OnWrite(hush, func(_ *speaker, t *grains.Turn, purges bool) (int, error) {
			if purges {
				t.Purge()
			} else {
				t.Cancel("speech")
			}
			return 0, nil
		}),
		grains.OnRead(showSpeaker, func(s *speaker, _ *grains.View, _ int) (speaker, error) {
			return speaker{s.Words, s.Paid, s.Results, name}, nil
		}),
	)
}

func (s *speaker) ended(_ *grains.Turn, r grains.Result[speech, string]) error {
	result := fmt.Sprint(len(r.Reply), " bytes")
	if e, failed := errors.AsType[*failure.Error](r.Err); failed {
		result = strings.TrimSpace(e.Reason.String() + " " + string(e.Refusal()))
	}
	s.Results = append(s.Results, result)
	return nil
}

// note records that an attempt has begun.
func (w *theater) note(ctx context.Context, key, name string) *performance {
	p := &performance{node: name, began: time.Now()}
	context.AfterFunc(ctx, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		p.stopped, p.cause = time.Now(), context.Cause(ctx)
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.attempts[key] = append(w.attempts[key], p)
	return p
}

// sleepIn reports whether a time has passed before ctx has ended.
func sleepIn(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func (w *theater) perform(t *grains.TaskTurn, s speech, name string, microphone grains.Local[int32]) (string, error) {
	p, ctx := w.note(t, t.Key(), name), context.Context(t)
	if s.Deaf {
		ctx = context.WithoutCancel(t)
	}
	for range s.Words {
		if !sleepIn(ctx, time.Second) {
			return "cut short", nil
		}
		_, err := addWord.Call(ctx, t.Afresh(), t.Key(), t.Attempt())
		if err == nil && s.Pays {
			_, err = paySpeaker.Call(ctx, t, "agent of "+t.Key(), 0)
		}
		if err == nil && !s.Deaf {
			_, err = microphone.Of(t)
		}
		if err == nil {
			continue
		}
		w.mu.Lock()
		p.failed = append(p.failed, err)
		w.mu.Unlock()
		if !s.Deaf {
			return "", err
		}
	}
	sleepIn(ctx, time.Duration(s.Silence)*time.Second)
	if t.Attempt() > 1 {
		return "again", nil
	}
	return endSpeech(ctx, s.End)
}

func endSpeech(ctx context.Context, how string) (string, error) {
	switch how {
	case "refuses":
		return "", errBooed
	case "fails":
		return "", errors.New("hoarse")
	case "later":
		return "", grains.Later(20 * time.Second)
	case "large":
		return strings.Repeat("a", grains.MaxTaskReplyBytes-2), nil
	case "garbled":
		return "\xff", nil
	default:
		return "end", ctx.Err()
	}
}

// via returns a node that runs.
func (w *theater) via() *testnode.Process { return w.nodes[w.other()] }

// other returns the first running node that has none of the given names.
func (w *theater) other(names ...string) string {
	for _, name := range []string{"n1", "n2", "n3"} {
		if w.nodes[name] != nil && !slices.Contains(names, name) {
			return name
		}
	}
	return ""
}

func must[Q, A any](w *theater, call func(context.Context, handles.Invoker, string, Q) (A, error), key string, in Q) A {
	w.Helper()
	out, err := call(w.Context(), w.via(), key, in)
	if err != nil {
		w.Fatal(err)
	}
	return out
}

func (w *theater) show(key string) speaker { w.Helper(); return must(w, showSpeaker.Call, key, 0) }

func (w *theater) performances(key string) (all []performance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.attempts[key] {
		all = append(all, *p)
	}
	return all
}

func (w *theater) setState(name, state string) {
	w.Helper()
	if err := w.via().SetNodeState(w.Context(), name, state); err != nil {
		w.Fatal(err)
	}
	w.pass(3 * time.Second)
}

// move drains the owner of the key "k", and returns its name.
func (w *theater) move() string {
	w.Helper()
	from := w.show("k").Node
	w.setState(from, "draining")
	if w.show("k").Node == from {
		w.Fatal("the shard has not moved")
	}
	return from
}

// beginAndMove starts the task of the key "k", moves its shard, and returns the node that runs the attempt.
func (w *theater) beginAndMove(s speech) string {
	w.Helper()
	must(w, beginSpeech.Call, "k", s)
	w.pass(2500 * time.Millisecond)
	return w.move()
}

func (w *theater) kill(name string) {
	p := w.nodes[name]
	delete(w.nodes, name)
	p.Kill()
}

// stop closes a node, and returns how long that has taken.
func (w *theater) stop(p *testnode.Process, timeout time.Duration) time.Duration {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), timeout)
	defer cancel()
	began := time.Now()
	if err := p.Close(ctx); err != nil {
		w.Error(err)
	}
	return time.Since(began)
}

// reopen starts a node that has stopped, with this release.
func (w *theater) reopen(number int) {
	w.Helper()
	p, err := w.open(number, "")
	if err != nil {
		w.Fatal(err)
	}
	w.nodes[fmt.Sprint("n", number)] = p
	w.pass(5 * time.Second)
}

// want checks the number of attempts and the results of a key's task.
func (w *theater) want(key string, attempts int, results ...string) []performance {
	w.Helper()
	all := w.performances(key)
	if got := w.show(key).Results; len(all) != attempts || !slices.Equal(got, results) {
		w.Fatalf("%s has the results %q from the attempts %+v; want %q from %d", key, got, all, results, attempts)
	}
	return all
}

// wantWhole checks that one attempt has written all its words.
func (w *theater) wantWhole(key string, words int) {
	w.Helper()
	p := w.want(key, 1, "3 bytes")[0]
	if got := w.show(key).Words; len(got) != words || len(p.failed) > 0 {
		w.Errorf("%s has %d of %d words, and its calls have failed with %v", key, len(got), words, p.failed)
	}
}

// intentPages counts the stored pages of intent logs in the shard of the key "k".
func (w *theater) intentPages() (n int) {
	w.Helper()
	store, _ := w.stores.Load(w.show("k").Node)
	err := store.(storage.Store).Scan(w.Context(), keyspace.Shard("k", 4), []byte("o"), []byte("p"), func(key, _ []byte) bool {
		n += strings.Count(string(key), "$run:")
		return true
	})
	if err != nil {
		w.Fatal(err)
	}
	return n
}

func (w *theater) ip(name string) string { return "10.0.0." + name[1:] }

func TestAnAttemptOutlivesMoves(t *testing.T) {
	t.Parallel()
	for _, store := range []string{node.StoreReplicated, node.StoreMemory} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			inTheater(t, store, "", func(w *theater) {
				first := w.beginAndMove(speech{Words: 90, Pays: true, Once: true}) // longer than the default timeout
				if w.intentPages() == 0 {
					w.Error("the attempt has no intent log")
				}
				second := w.move()
				w.setState(first, "ready")
				w.setState(w.other(first, second), "draining")
				if owner := w.show("k").Node; owner != first {
					w.Fatalf("the shard has moved to %s, not back to %s", owner, first)
				}
				w.pass(20 * time.Second)
				w.setState(second, "ready")
				w.move()
				w.pass(70 * time.Second)
				w.wantWhole("k", 90)
				if paid, pages := w.show("agent of k").Paid, w.intentPages(); paid != 90 || w.values.Load() != 0 || pages != 0 {
					w.Errorf("the attempt has paid %d times, and has left %d local values and %d pages of its log", paid, w.values.Load(), pages)
				}
			})
		})
	}
}

func TestEachEndOfAnAttemptReachesTheNewOwner(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		rows := map[string]struct {
			speech   speech
			attempts int
			result   string
		}{
			"refuses":   {speech{Silence: 10, End: "refuses"}, 1, "REFUSED BOOED"},
			"fails":     {speech{Silence: 10, End: "fails"}, 1, "HANDLER_FAILED"},
			"later":     {speech{Silence: 10, End: "later"}, 2, "5 bytes"},
			"large":     {speech{Silence: 10, End: "large"}, 1, fmt.Sprint(grains.MaxTaskReplyBytes-2, " bytes")},
			"garbled":   {speech{Silence: 10, End: "garbled"}, 1, "HANDLER_FAILED"},
			"times out": {speech{Silence: 50, Timeout: 10}, 1, "DEADLINE_EXCEEDED"},
			"abandoned": {speech{Silence: 50, Timeout: 10, Deaf: true}, 1, "DEADLINE_EXCEEDED"},
		}
		for name, row := range rows {
			must(w, beginSpeech.Call, "{k}"+name, row.speech)
		}
		w.move()
		w.pass(42 * time.Second)
		for name, row := range rows {
			w.want("{k}"+name, row.attempts, row.result)
		}
		if later := w.performances("{k}later"); later[1].began.Sub(later[0].stopped) < 20*time.Second {
			w.Errorf("the second attempt has not waited for 20 s: %+v", later)
		}
	})
}

// TestAResentWriteOfAMovedAttemptIsAppliedOnce breaks the connection to the new owner while replies are on their way.
func TestAResentWriteOfAMovedAttemptIsAppliedOnce(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreMemory, "", func(w *theater) {
		runner := w.ip(w.beginAndMove(speech{Words: 20}))
		owner := w.ip(w.show("k").Node)
		for range 5 {
			heal := w.Network.Cut(owner, runner, false)
			w.pass(1100 * time.Millisecond)
			w.Network.Reset(owner, runner)
			heal()
			w.pass(time.Second)
		}
		w.pass(30 * time.Second)
		w.wantWhole("k", 20)
	})
}

func TestAMovedAttemptIsRepeatedIfItsNodeCrashes(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "{k}once", speech{Words: 20, Once: true})
		runner := w.beginAndMove(speech{Words: 20, Pays: true})
		w.pass(3 * time.Second)
		crashed := time.Now()
		w.kill(runner)
		w.pass(40 * time.Second)
		w.want("{k}once", 1, "OUTCOME_UNKNOWN")
		if wait := w.want("k", 2, "5 bytes")[1].began.Sub(crashed); wait > 7*time.Second {
			w.Errorf("the second attempt has begun %v after the crash", wait)
		}
		if paid := w.show("agent of k").Paid; paid != 20 {
			w.Errorf("two attempts have paid %d times, want 20", paid)
		}
	})
}

func TestATakeoverDoesNotWaitForTheAttemptsOfALostNode(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "k", speech{Silence: 30})
		w.kill(w.show("k").Node)
		for {
			if _, err := showSpeaker.Call(w.Context(), w.via(), "k", 0); err == nil {
				break
			}
		}
		w.pass(time.Second)
		w.want("k", 2)
	})
}

func TestAMovedAttemptSurvivesTheCrashOfTheNewOwner(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "{k}ends meanwhile", speech{Silence: 7, Once: true})
		w.beginAndMove(speech{Words: 1, Silence: 40})
		w.kill(w.show("k").Node)
		w.pass(time.Minute)
		w.wantWhole("k", 1)
		w.wantWhole("{k}ends meanwhile", 0)
	})
}

// TestAMovedAttemptEndsInAPartition cuts only the link to the new owner, so that the cluster still has the attempt's node.
func TestAMovedAttemptEndsInAPartition(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreMemory, "", func(w *theater) {
		runner := w.ip(w.beginAndMove(speech{Words: 30, Deaf: true}))
		owner := w.ip(w.show("k").Node)
		heal := w.Network.Reject(runner, owner)
		w.pass(20 * time.Second)
		heal()
		w.pass(time.Minute)
		all := w.want("k", 2, "5 bytes")
		if !errors.Is(all[0].cause, failure.Moving) || all[1].began.Before(all[0].stopped) {
			w.Errorf("the first attempt was not interrupted before the second began: %+v", all)
		}
		if last := all[0].failed[len(all[0].failed)-1]; !errors.Is(last, failure.FencedToken) || !slices.IsSorted(w.show("k").Words) {
			w.Errorf("the last write of the first attempt got %v, and the attempts have written in the order %v", last, w.show("k").Words)
		}
	})
}

func TestACancellationReachesAMovedAttempt(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "{k}purged", speech{Words: 12, Deaf: true, Reports: true})
		must(w, beginSpeech.Call, "{k}reports", speech{Silence: 9, Deaf: true, Reports: true})
		w.beginAndMove(speech{Words: 12, Deaf: true})
		canceled := time.Now()
		for _, key := range []string{"k", "{k}purged", "{k}reports"} {
			must(w, hush.Call, key, key == "{k}purged")
		}
		words := len(w.show("k").Words)
		w.pass(2 * time.Second)
		w.want("{k}reports", 1) // its attempt has not returned
		w.pass(3 * time.Second)
		w.want("{k}reports", 1, "CANCELED")
		w.pass(30 * time.Second)
		for key, words := range map[string]int{"k": words, "{k}purged": 0} {
			p := w.want(key, 1)[0]
			if !errors.Is(p.cause, failure.Canceled) || p.stopped.Sub(canceled) > 1200*time.Millisecond {
				w.Errorf("the context of %s has ended after %v with %v", key, p.stopped.Sub(canceled), p.cause)
			}
			if got := len(w.show(key).Words); got != words || !errors.Is(p.failed[0], failure.FencedToken) {
				w.Errorf("%s has %d words, want %d; its writes got %v", key, got, words, p.failed)
			}
		}
	})
}

func TestACanceledAttemptIsAwaitedAfterAMove(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "k", speech{Words: 4, Deaf: true, Reports: true})
		must(w, hush.Call, "k", false)
		w.move()
		w.want("k", 1)
		w.pass(2 * time.Second)
		w.want("k", 1, "CANCELED")
		if words := w.show("k").Words; len(words) > 0 {
			w.Errorf("the canceled attempt has written %d words", len(words))
		}
	})
}

func TestAMovedAttemptKeepsItsSlotWhereItRuns(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreMemory, "", func(w *theater) {
		w.runtime = func(cfg *actors.Config) { cfg.TaskLimit = 1 }
		for number := 1; number <= 3; number++ {
			w.stop(w.nodes[fmt.Sprint("n", number)], time.Minute)
			w.reopen(number)
		}
		runner := w.beginAndMove(speech{Words: 30})
		must(w, beginSpeech.Call, "{k}at the new owner", speech{})
		w.pass(100 * time.Millisecond)
		w.wantWhole("{k}at the new owner", 0)

		second := w.move()
		w.setState(runner, "ready")
		w.setState(w.other(runner, second), "draining")
		must(w, beginSpeech.Call, "{k}at the old owner", speech{})
		w.pass(time.Second)
		w.want("{k}at the old owner", 0)
		w.pass(20 * time.Second)
		w.wantWhole("{k}at the old owner", 0)
		w.wantWhole("k", 30)
	})
}

func TestAMovedAttemptGoesOnDuringAPause(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "k", speech{Words: 30})
		if err := w.via().PauseGrains(w.Context()); err != nil {
			w.Fatal(err)
		}
		runner := w.move()
		w.pass(30 * time.Second)
		w.want("k", 1)
		w.kill(runner) // the result is stored
		w.pass(10 * time.Second)
		if err := w.via().ResumeGrains(w.Context()); err != nil {
			w.Fatal(err)
		}
		w.pass(2 * time.Second)
		w.wantWhole("k", 30)
	})
}

// TestNoAttemptIsLeftBehindByAMove starts tasks all the time, so that the moves find attempts in every stage.
func TestNoAttemptIsLeftBehindByAMove(t *testing.T) {
	t.Parallel()
	for _, store := range []string{node.StoreReplicated, node.StoreMemory} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			inTheater(t, store, "", func(w *theater) {
				const tasks = 300
				owner := w.show("k").Node
				var drain sync.WaitGroup
				drain.Go(func() {
					if err := w.via().SetNodeState(w.Context(), owner, "draining"); err != nil {
						w.Error(err)
					}
				})
				for i := range tasks {
					drain.Go(func() {
						if _, err := beginSpeech.Call(w.Context(), w.nodes[owner], fmt.Sprint("{k}", i), speech{Once: true}); err != nil {
							w.Error(err)
						}
					})
					w.pass(250 * time.Microsecond)
				}
				drain.Wait()
				w.pass(time.Second)
				for i := range tasks {
					w.wantWhole(fmt.Sprint("{k}", i), 0)
				}
				if last := w.performances(fmt.Sprint("{k}", tasks-1))[0]; last.node == owner {
					w.Error("the shard has not moved while the tasks were started")
				}
			})
		})
	}
}

func TestAMoveInterruptsAttemptsBesideThePreviousRelease(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, previous, func(w *theater) {
		w.stop(w.nodes["n2"], time.Minute)
		w.reopen(2)
		w.stop(w.nodes["n3"], time.Minute)
		w.reopen(3)
		w.beginAndMove(speech{Words: 20})
		if all := w.want("k", 2); !errors.Is(all[0].cause, failure.Moving) || all[1].began.Sub(all[0].stopped) > time.Second {
			w.Errorf("the attempts are %+v", all)
		}
	})
}

func TestAStoppingNodeGivesUpItsAttemptsInTheEnd(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		must(w, beginSpeech.Call, "k", speech{Words: 60})
		name := w.show("k").Node
		p := w.nodes[name]
		delete(w.nodes, name)
		if took := w.stop(p, 30*time.Second); took < 24*time.Second || took > 26*time.Second {
			w.Errorf("the stop has taken %v, want four fifths of 30 s", took)
		}
		w.pass(70 * time.Second)
		if all := w.want("k", 2, "5 bytes"); !errors.Is(all[0].cause, failure.Stopping) || all[1].began.Sub(all[0].stopped) > time.Second {
			w.Errorf("the attempts are %+v", all)
		}
	})
}

func TestTheLastNodeWaitsForAttempts(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreMemory, "", func(w *theater) {
		must(w, beginSpeech.Call, "k", speech{Words: 20})
		var stops sync.WaitGroup
		for _, p := range w.nodes {
			stops.Go(func() { w.stop(p, time.Minute) })
			w.pass(2 * time.Second)
		}
		stops.Wait()
		if all := w.performances("k"); len(all) != 1 || len(all[0].failed) > 0 || all[0].stopped.Sub(all[0].began) < 20*time.Second {
			w.Errorf("the attempts are %+v", all)
		}
	})
}

// TestRollingRestartUnderStreams restarts each node under 30 streams of 100 s, while short tasks keep arriving.
func TestRollingRestartUnderStreams(t *testing.T) {
	t.Parallel()
	const streams, words, pause = 30, 100, time.Second
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		for number := 1; number <= 3; number++ {
			name := fmt.Sprint("n", number)
			for i := range streams {
				must(w, beginSpeech.Call, fmt.Sprint(name, " stream ", i), speech{Words: words})
			}
			w.pass(2 * time.Second)
			p, took := w.nodes[name], make(chan time.Duration, 1)
			delete(w.nodes, name)
			go func() { took <- w.stop(p, 3*time.Minute) }()
			asked := make(map[string]time.Time)
			for i := range 60 {
				key := fmt.Sprint(name, " question ", i)
				asked[key] = time.Now()
				must(w, beginSpeech.Call, key, speech{})
				w.pass(time.Duration(i) * 10 * time.Millisecond)
			}
			if d := <-took; d < 95*time.Second || d > 105*time.Second {
				w.Errorf("the stop of %s has taken %v, want the rest of its streams", name, d)
			}
			w.reopen(number)
			for key, at := range asked {
				if wait := w.want(key, 1, "3 bytes")[0].began.Sub(at); wait > pause {
					w.Errorf("%s has waited for %v", key, wait)
				}
			}
			for i := range streams {
				w.wantWhole(fmt.Sprint(name, " stream ", i), words)
			}
		}
	})
}

var (
	tour     = workflow.New[int, int]("Tour")
	travel   = workflow.NewStep[int, int]("Travel")
	goHome   = workflow.NewStep[int, int]("GoHome")
	lectures = workflow.NewQueue[int, int]("Lectures")
)

// libraryKinds returns a workflow and a queue whose attempts take as many seconds as their requests say. A step returns 3 s
// after its context has ended.
func (w *theater) libraryKinds(name string) []*grains.Kind {
	work := func(key string) func(*workflow.Attempt, int) (int, error) {
		return func(a *workflow.Attempt, seconds int) (int, error) {
			w.note(a, key, name)
			if !sleepIn(a, time.Duration(seconds)*time.Second) {
				time.Sleep(3 * time.Second)
			}
			return 0, a.Err()
		}
	}
	code := func(r *workflow.Run, seconds int) (int, error) {
		r.Undo("return", func(r *workflow.Run) error { _, err := goHome.Do(r, 0); return err })
		return travel.Interruptible().Do(r, seconds)
	}
	return []*grains.Kind{
		tour.Kind(code, workflow.OnStep(travel, work("travel")), workflow.OnStep(goHome, work("home"))),
		lectures.Kind(workflow.Limits{Total: workflow.Limit{Running: 1}}, work("lecture")),
	}
}

func TestUndoWaitsForAMovedStep(t *testing.T) {
	t.Parallel()
	for name, movesAgain := range map[string]bool{"one move": false, "another after the cancellation": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTheater(t, node.StoreReplicated, "", func(w *theater) {
				must(w, tour.Start.Call, "k", 50)
				w.move()
				must(w, tour.Cancel.Call, "k", "")
				if movesAgain {
					w.move()
				}
				w.pass(10 * time.Second)
				steps, undos := w.performances("travel"), w.performances("home")
				if len(steps) != 1 || len(undos) != 1 || undos[0].began.Sub(steps[0].stopped) < 3*time.Second {
					w.Errorf("the attempts of the step are %+v, and those of its undo function %+v", steps, undos)
				}
			})
		})
	}
}

func TestAMovedJobCountsAsRunning(t *testing.T) {
	t.Parallel()
	inTheater(t, node.StoreReplicated, "", func(w *theater) {
		for range 2 {
			must(w, lectures.Add.Call, "k", workflow.Job[int]{Request: 30})
		}
		w.move()
		w.pass(70 * time.Second)
		jobs := w.performances("lecture")
		if len(jobs) != 2 || jobs[0].node == jobs[1].node || jobs[1].began.Sub(jobs[0].began).Round(time.Second) != 30*time.Second {
			w.Errorf("the attempts are %+v, want one on each node, in turn", jobs)
		}
	})
}
