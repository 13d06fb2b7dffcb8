package grains_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// startsOnce returns a step that starts the task, which runs at most once.
func startsOnce(options ...grains.SendOption) steps {
	return steps{"start": func(t *grains.Turn) error {
		errand.AtMostOnce().Start(t, "in", options...)
		return nil
	}}
}

func TestTaskRunsAtMostOnce(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		end     func(*errands, *errandAttempt)
		want    string
		unknown bool
	}{
		"reply":    {func(_ *errands, a *errandAttempt) { a.returns("out", nil) }, "out", false},
		"refusal":  {func(_ *errands, a *errandAttempt) { a.returns("", errClosedToday) }, "CLOSED_TODAY", false},
		"error":    {func(_ *errands, a *errandAttempt) { a.returns("", errBroken) }, "HANDLER_FAILED", true},
		"Later":    {func(_ *errands, a *errandAttempt) { a.returns("", grains.Later(time.Second)) }, "HANDLER_FAILED", true},
		"timeout":  {func(*errands, *errandAttempt) {}, "DEADLINE_EXCEEDED", true},
		"crash":    {func(e *errands, _ *errandAttempt) { e.crash() }, "OUTCOME_UNKNOWN", true},
		"shutdown": {func(e *errands, _ *errandAttempt) { e.restart() }, "OUTCOME_UNKNOWN", true},
	} {
		bubble.Subtest(t, name, func(t *testing.T) {
			e := newErrands(t, actors.Config{}, startsOnce())
			e.run("k", "start")
			row.end(e, e.wantAttempt(1))
			bubble.Pass(3 * time.Minute)
			e.wantNoAttempt()
			e.wantResults(row.want)
			e.wantNoRecords()
			if !t.Failed() && row.unknown && failure.OutcomeOf(e.results[0].Err) != failure.Unknown {
				t.Errorf("the outcome of %v is not unknown", e.results[0].Err)
			}
		})
	}
}

func TestTaskThatHasNotBegunStillRunsOnce(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "after a crash", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, startsOnce(grains.After(time.Minute)))
		e.run("k", "start")
		e.crash()
		bubble.Pass(61 * time.Second)
		e.wantAttempt(1).returns("out", nil)
		e.wantResults("out")
	})
	bubble.Subtest(t, "after a failed read", func(t *testing.T) {
		e := newErrands(t, actors.Config{}, startsOnce())
		e.run("k", "cancel") // loads the grain
		failReads(e.store).Store(true)
		e.run("k", "start")
		bubble.Pass(2 * time.Second)
		e.wantAttempt(2).returns("out", nil)
		e.wantResults("out")
	})
}

func TestRestoredTaskDoesNotRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, startsOnce(grains.After(time.Minute)))
		e.run("k", "start")
		e.stop()
		if err := actors.Revive(t.Context(), e.store, time.Now()); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(10 * time.Second)
		e.open(t)
		e.resume()
		bubble.Pass(time.Minute)
		e.wantNoAttempt()
		e.wantResults("OUTCOME_UNKNOWN")

		e.run("k", "start")
		bubble.Pass(61 * time.Second)
		e.wantAttempt(1)
	})
}

// The export itself has the result, so that no release can run the copy.
func TestExportedTaskDoesNotRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		from := newErrands(t, actors.Config{}, startsOnce(grains.After(time.Minute)))
		from.run("k", "start")
		page, err := from.rt.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Script", Limit: 10})
		if err != nil || !page.GetKeys()[0].GetMessages()[0].GetTask().GetEnded() {
			t.Fatalf("the export is %v, %v", page, err)
		}
		to := newErrands(t, actors.Config{Paused: true}, nil)
		if problem := to.importKey(page.GetKeys()[0]); problem != "" {
			t.Fatal(problem)
		}
		to.resume()
		bubble.Pass(61 * time.Second)
		to.wantNoAttempt()
		to.wantResults("OUTCOME_UNKNOWN")
		from.wantAttempt(1)
	})
}

func TestTaskThatRunsOnceUpgradesTheStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		more := startsOnce()
		more["ordinary"] = starts("in")
		e := newErrands(t, actors.Config{Store: memory.NewIn([16]byte{1}, 1)}, more)
		e.run("k", "ordinary")
		if storage.IsUpgraded(e.store) {
			t.Fatal("an ordinary task has ended the way back")
		}
		e.run("k", "start")
		if !storage.IsUpgraded(e.store) {
			t.Error("the previous release could open the store, and repeat the task")
		}
	})
}

// noPeers makes a runtime the member of a cluster.
type noPeers struct{ actors.Carrier }

func TestTaskThatRunsOnceWaitsForTheCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{Store: memory.NewIn([16]byte{1}, 1), Carrier: noPeers{}}, startsOnce())
		if _, err := act.Call(t.Context(), e, "k", "start"); !errors.Is(err, failure.StateTooNew) {
			t.Fatalf("before the upgrade, the turn got %v", err)
		}
		if err := e.store.Upgrade(t.Context()); err != nil {
			t.Fatal(err)
		}
		e.run("k", "start")
		e.wantAttempt(1)
	})
}

func TestTaskThatRunsOnceHasNoFurtherAttempts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e := newErrands(t, actors.Config{}, startsOnce(grains.Attempts(3)))
		_, err := act.Call(t.Context(), e, "k", "start")
		if !errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), "cannot have 3 attempts") {
			t.Errorf("got %v", err)
		}
	})
}

func TestWorldRunsATaskAtMostOnce(t *testing.T) {
	t.Parallel()
	var runs, replies atomic.Int32
	begin, send := grains.Write[int, int]("Mailer", "Begin"), grains.NewTask[int, int]("Mailer", "Send").AtMostOnce()
	w := grainstest.New(t, grains.New("Mailer",
		grains.OnWrite(begin, func(_ *int, t *grains.Turn, _ int) (int, error) { send.Start(t, 0); return 0, nil }),
		grains.OnTask(send, func(*grains.TaskTurn, int) (int, error) { return int(runs.Add(1)), nil },
			func(_ *int, _ *grains.Turn, r grains.Result[int, int]) error {
				replies.Store(int32(r.Reply))
				return r.Err
			})))
	if _, err := begin.Call(t.Context(), w, "k", 0); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	if runs.Load() != 1 || replies.Load() != 1 {
		t.Errorf("the task has run %d times, and its grain has the reply %d", runs.Load(), replies.Load())
	}
}
