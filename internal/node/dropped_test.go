package node_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/node"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

// The tests in this file remove the kinds Trial, Signup and Letters from a program that keeps the kind Shop.

var (
	trialDo    = grains.Write[string, struct{}]("Trial", "Do")
	trialHear  = grains.Write[grains.Entry[string], struct{}]("Trial", "Hear")
	trialNotes = grains.Read[struct{}, []string]("Trial", "Notes")
	trialTask  = grains.NewTask[struct{}, struct{}]("Trial", "Work")
	trialRows  = grains.NewTable[int, string]("Trial", "rows")
	trialLog   = grains.NewFeed[string]("Trial", "log").KeepFor(time.Hour)
	trialIndex = grains.NewIndex[[]string, string]("Trial", "byNote")
	shopDo     = grains.Write[string, struct{}]("Shop", "Do")
	shopNotes  = grains.Read[struct{}, []string]("Shop", "Notes")
	shopNews   = grains.NewFeed[string]("Shop", "news")
	signup     = workflow.New[string, string]("Signup")
	letters    = workflow.NewQueue[string, string]("Letters")
)

const aWeek = 7 * 24 * time.Hour

func readNotes(notes *[]string, _ *grains.View, _ struct{}) ([]string, error) { return *notes, nil }

func noteRefusal[Q any](notes *[]string, _ *grains.Turn, r grains.Refused[Q]) error {
	*notes = append(*notes, r.Why.Reason.String())
	return nil
}

func keptShop() *grains.Kind {
	do := func(notes *[]string, t *grains.Turn, what string) (struct{}, error) {
		switch what {
		case "send":
			trialDo.Send(t, "ann", "paid")
		case "send much":
			trialDo.Send(t, "ann", strings.Repeat("x", 60_000))
		case "subscribe":
			shopNews.Subscribe(t, trialHear, "ann")
		case "publish":
			shopNews.Append(t, "news")
		default:
			*notes = append(*notes, what)
		}
		return struct{}{}, nil
	}
	return grains.New("Shop", grains.OnWrite(shopDo, do), grains.OnRead(shopNotes, readNotes),
		grains.OnRefusal(trialDo, noteRefusal), grains.OnRefusal(trialHear, noteRefusal)).Keeps(shopNews)
}

func droppingShop() *grains.Kind {
	return keptShop().Drops("kind Trial", "kind Signup", "kind Letters")
}

func wholeProgram() []*grains.Kind {
	do := func(notes *[]string, t *grains.Turn, what string) (struct{}, error) {
		*notes = append(*notes, what)
		switch what {
		case "secret":
			trialRows.Put(t, 1, what)
			trialLog.Append(t, what)
		case "remind":
			trialDo.Send(t, t.Key(), "rung", grains.After(time.Hour))
		case "plan":
			trialDo.Send(t, t.Key(), "tick", grains.Named("tick"), grains.Every(time.Hour))
			shopDo.Send(t, "main", "late", grains.After(100*aWeek))
		case "work":
			trialTask.Start(t, struct{}{})
		}
		return struct{}{}, nil
	}
	hang := func(t *grains.TaskTurn, _ struct{}) (struct{}, error) {
		<-t.Done()
		return struct{}{}, t.Err()
	}
	trial := grains.New("Trial", grains.OnWrite(trialDo, do), grains.OnRead(trialNotes, readNotes),
		grains.OnWrite(trialHear, func(notes *[]string, t *grains.Turn, e grains.Entry[string]) (struct{}, error) {
			return do(notes, t, e.Value)
		}),
		grains.OnTask(trialTask, hang, func(*[]string, *grains.Turn, grains.Result[struct{}, struct{}]) error { return nil }),
		grains.OnIndex(trialIndex, func(notes *[]string) []string { return *notes }))
	// Each attempt repeats one write, whose result the shop must keep meanwhile.
	attempt := func(a *workflow.Attempt, note string) (string, error) {
		if _, err := shopDo.Call(a, a, "main", note); err != nil {
			return "", err
		}
		return "", grains.Later(12 * time.Hour)
	}
	step := workflow.NewStep[string, string]("Charge")
	return []*grains.Kind{
		keptShop(), trial.Keeps(trialRows, trialLog).TrackChanges(),
		signup.Kind(step.Do, workflow.OnStep(step, attempt)), letters.Kind(workflow.Limits{}, attempt),
	}
}

// removal is a simulated node that starts with wholeProgram.
type removal struct {
	*node.Simulated

	t *testing.T
}

func removalConfig(kinds []*grains.Kind) node.Config {
	return node.Config{Kinds: kinds, Shards: 4, TaskGrace: -1, Logger: slog.New(slog.DiscardHandler)}
}

func newRemoval(t *testing.T) *removal {
	t.Helper()
	n, err := node.OpenSimulated(t.Context(), removalConfig(wholeProgram()))
	r := &removal{n, t}
	r.check(err)
	t.Cleanup(func() { r.check(r.Close(context.WithoutCancel(t.Context()))) })
	return r
}

func (r *removal) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *removal) deploy(kinds ...*grains.Kind) {
	r.t.Helper()
	r.check(r.Close(r.t.Context()))
	next, err := r.Reopen(r.t.Context(), removalConfig(kinds))
	r.check(err)
	r.Simulated = next
	r.AwaitSurveys(r.t.Context())
}

func (r *removal) pass(d time.Duration) {
	r.t.Helper()
	r.check(r.Advance(r.t.Context(), d))
}

func (r *removal) do(m grains.WriteMethod[string, struct{}], key string, requests ...string) {
	r.t.Helper()
	for _, request := range requests {
		_, err := m.Call(r.t.Context(), r, key, request)
		r.check(err)
	}
}

func (r *removal) startRunAndJob() {
	r.t.Helper()
	_, err := signup.Start.Call(r.t.Context(), r, "ann", "step")
	r.check(err)
	_, err = letters.Add.Call(r.t.Context(), r, "main", workflow.Job[string]{Request: "job"})
	r.check(err)
	r.pass(0)
}

func (r *removal) wantNotes(m grains.ReadMethod[struct{}, []string], key string, want ...string) {
	r.t.Helper()
	got, err := m.Call(r.t.Context(), r, key, struct{}{})
	r.check(err)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		r.t.Errorf("%s has the notes %q, want %q", key, got, want)
	}
}

// wantNoRecords fails if a record in one of the tables contains a text. Each table is named by its first byte.
func (r *removal) wantNoRecords(tables, text string) {
	r.t.Helper()
	r.check(r.EachRecord(r.t.Context(), func(key, value string) {
		if strings.Contains(tables, key[:1]) && strings.Contains(key+value, text) {
			r.t.Errorf("the store has the record %q: %.200q", key, value)
		}
	}))
}

// pendingTables are the tables of results, timers, inboxes, queued tasks and their labels.
const pendingTables = "otmqp"

func (r *removal) purge(key string) error {
	_, err := r.Purge(r.t.Context(), &quernv1.MaintenanceServicePurgeRequest{Kind: "Trial", Key: key})
	return err
}

func TestDroppedKindEnds(t *testing.T) {
	t.Parallel()
	r := newRemoval(t)
	r.startRunAndJob()
	r.do(trialDo.IdempotencyKey("once"), "ann", "secret")
	r.do(trialDo, "ann", "remind", "plan")
	r.do(trialDo, "ben", "work")
	r.deploy(droppingShop())
	r.pass(aWeek)
	r.wantNoRecords(pendingTables, "")
	r.wantNoRecords("i", "secret")
	r.wantNotes(shopNotes, "main", "job", "step")
	if _, err := trialDo.Call(t.Context(), r, "ann", "more"); !errors.Is(err, failure.UnknownKind) {
		t.Errorf("a call has returned %v, want UNKNOWN_KIND", err)
	}

	r.deploy(wholeProgram()...)
	r.pass(aWeek)
	r.wantNotes(trialNotes, "ann", "plan", "remind", "secret")
	r.wantNoRecords("e", "log") // the feed expires again
}

func TestMessagesToDroppedKindReturn(t *testing.T) {
	t.Parallel()
	const many = 200 // more than fit into one commit
	r := newRemoval(t)
	r.do(shopDo, "publisher", "subscribe")
	r.deploy(droppingShop())
	r.do(shopDo, "publisher", "publish", "publish")
	for range many {
		r.do(shopDo, "sender", "send much")
		r.pass(0)
	}
	r.CrashAt(2)
	r.pass(aWeek)
	r.do(shopDo, "publisher", "publish")
	r.pass(0)
	r.wantNotes(shopNotes, "sender", slices.Repeat([]string{"UNKNOWN_KIND"}, many)...)
	r.wantNotes(shopNotes, "publisher", "UNKNOWN_KIND")
	r.wantNoRecords(pendingTables, "")
}

func TestRunsOutliveDroppedWorkflow(t *testing.T) {
	t.Parallel()
	top, bottom := workflow.New[string, string]("Top"), workflow.New[string, string]("Bottom")
	parentOf := func(child workflow.Workflow[string, string]) func(*workflow.Run, string) (string, error) {
		return func(w *workflow.Run, in string) (string, error) { return child.Do(w, w.Key(), in) }
	}
	middle := workflow.New[string, string]("Middle")
	kept := []*grains.Kind{
		top.Kind(parentOf(middle)),
		bottom.Kind(func(w *workflow.Run, _ string) (string, error) { return "", w.Sleep("nap", time.Hour) }),
	}
	r := newRemoval(t)
	r.deploy(append(kept, middle.Kind(parentOf(bottom)))...)
	_, err := top.Start.Call(t.Context(), r, "ann", "")
	r.check(err)
	r.pass(0)
	r.deploy(append(kept, keptShop().Drops("kind Middle"))...)
	r.pass(3 * 24 * time.Hour)
	if status, err := top.Status.Call(t.Context(), r, "ann", struct{}{}); status.Phase != workflow.Blocked {
		t.Errorf("the parent has the status %+v, %v; want the phase blocked", status, err)
	}
	_, err = top.Cancel.Call(t.Context(), r, "ann", "")
	r.check(err)
	r.pass(10 * aWeek)
	r.wantNoRecords(pendingTables, "")
}

func TestPurgeOfDroppedKind(t *testing.T) {
	t.Parallel()
	r := newRemoval(t)
	r.do(trialDo.IdempotencyKey("once"), "ann", "secret")
	r.do(trialDo, "ben", "kept")
	r.do(trialDo, "ann", "plan", "work")
	r.deploy(keptShop())
	if err := r.purge("ann"); !errors.Is(err, failure.UnknownKind) || !strings.Contains(err.Error(), `Drops("kind Trial")`) {
		t.Errorf("the purge of an unknown kind has returned %v, want advice", err)
	}

	r.deploy(droppingShop())
	_, err := grains.Write[string, struct{}]("Trial", kind.MethodPurge).Call(t.Context(), r, "ben", "")
	if !errors.Is(err, failure.Denied) {
		t.Errorf("a client's purge has returned %v, want DENIED", err)
	}
	r.check(r.purge("ann"))
	r.pass(0)
	r.wantNoRecords("sei", "secret")
	r.wantNoRecords("mqp", "")

	r.deploy(wholeProgram()...)
	if _, err := trialDo.IdempotencyKey("once").Call(t.Context(), r, "ann", "secret"); !errors.Is(err, failure.Purged) {
		t.Errorf("a retry has returned %v, want PURGED", err)
	}
	r.wantNotes(trialNotes, "ben", "kept")
	r.deploy(droppingShop())
	r.pass(2 * aWeek)
	r.wantNoRecords("sei"+pendingTables, "ann")
}

func TestAbsentKindLosesNothing(t *testing.T) {
	t.Parallel()
	for name, absence := range map[string]struct {
		shop  *grains.Kind
		lasts time.Duration
	}{
		"unknown":                 {keptShop(), 10 * aWeek},
		"dropped and rolled back": {droppingShop(), 23 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRemoval(t)
			r.startRunAndJob()
			r.pass(20 * time.Hour) // so that the results of their writes become due during the absence
			r.do(trialDo, "ann", "remind")
			r.do(shopDo, "main", "subscribe")
			r.deploy(absence.shop)
			r.do(shopDo, "main", "send", "publish")
			r.pass(absence.lasts)
			r.deploy(wholeProgram()...)
			r.pass(24 * time.Hour)
			r.wantNotes(trialNotes, "ann", "news", "paid", "remind", "rung")
			r.wantNotes(shopNotes, "main", "job", "step")
		})
	}
}

func TestRollbackOfDropKeepsOverdueWork(t *testing.T) {
	t.Parallel()
	r := newRemoval(t)
	r.do(trialDo, "ann", "remind")
	r.deploy(keptShop())
	r.pass(aWeek)
	r.deploy(droppingShop())
	r.pass(23 * time.Hour)
	r.deploy(wholeProgram()...)
	r.pass(0)
	r.wantNotes(trialNotes, "ann", "remind", "rung")
}

func TestKindThatOthersServeDoesNotEnd(t *testing.T) {
	t.Parallel()
	r := newRemoval(t)
	r.startRunAndJob()
	r.do(trialDo, "ann", "remind")
	r.check(r.Close(t.Context()))
	var served atomic.Bool
	served.Store(true)
	next, err := r.ReopenAmong(t.Context(), removalConfig([]*grains.Kind{droppingShop()}), served.Load)
	r.check(err)
	r.Simulated = next
	r.do(shopDo, "main", "send")
	r.pass(aWeek)
	served.Store(false) // the other nodes restart
	r.pass(time.Minute)

	indexed := false
	r.check(r.EachRecord(t.Context(), func(key, _ string) {
		indexed = indexed || (key[0] == 'i' && strings.Contains(key, "remind"))
	}))
	if !indexed {
		t.Error("the index has lost its entry")
	}
	r.deploy(wholeProgram()...)
	r.pass(24 * time.Hour)
	r.wantNotes(trialNotes, "ann", "paid", "remind", "rung")
	r.wantNotes(shopNotes, "main", "job", "step")
}
