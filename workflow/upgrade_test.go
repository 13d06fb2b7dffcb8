package workflow_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/workflow"
)

func tenfold(old quote) (renamedQuote, error) { return renamedQuote{10 * old.Cents}, nil }

// payingTwice returns a workflow that calls the tills "open" and "closed". The latter works only with the upgrades.
func payingTwice[Q any](in Q, idempotencyKey string, upgrades ...grains.ValueUpgrade[Q]) []*grains.Kind {
	pay := grains.Write[Q, string]("Till", "Pay").UpgradeRequest(upgrades...)
	till := grains.New("Till", grains.OnWrite(pay, func(_ *account, t *grains.Turn, in Q) (string, error) {
		if t.Key() == "closed" && t.Caller().Kind != "" && upgrades == nil {
			return "", errors.New("a bug")
		}
		return fmt.Sprint(in), nil
	}))
	return []*grains.Kind{till, order.Kind(func(w *workflow.Run, _ int) (string, error) {
		first, _ := workflow.Call(w.Scope(1), pay, "open", in)
		second, err := workflow.Call(w.Scope(2), pay.IdempotencyKey(idempotencyKey), "closed", in)
		return first + second, err
	})}
}

func TestUpgradeOfCalls(t *testing.T) {
	t.Parallel()
	for _, applied := range []bool{false, true} {
		w := grainstest.New(t, payingTwice(quote{1}, "once")...)
		do(t, w, order.Start, "o", 0)
		w.Settle()
		if applied { // by another caller, so nothing shows that the requests differ only by the upgrade
			do(t, w, grains.Write[quote, string]("Till", "Pay").IdempotencyKey("once"), "closed", quote{1})
		}
		deploy(t, w, payingTwice(renamedQuote{99}, "once", grains.UpgradeValue(1, tenfold))...)
		do(t, w, order.Retry, "o", none{})
		w.Advance(time.Minute)
		if !applied {
			wantRun(t, w, workflow.Succeeded, "{1}{10}")
			continue
		}
		wantRun(t, w, workflow.Running, "")
		deploy(t, w, payingTwice(quote{1}, "once")...)
		w.Advance(5 * time.Minute)
		wantRun(t, w, workflow.Succeeded, "{1}{1}")
	}
}

// payingOnce returns a workflow that makes one payment, and an account that counts payments.
func payingOnce[Q any](in Q, idempotencyKey string, upgrades ...grains.ValueUpgrade[Q]) []*grains.Kind {
	pay := grains.Write[Q, string]("Account", "Pay").UpgradeRequest(upgrades...)
	till := grains.New("Account",
		grains.OnRead(balance, func(a *account, _ *grains.View, _ none) (int, error) { return a.Cents, nil }),
		grains.OnWrite(pay, func(a *account, _ *grains.Turn, in Q) (string, error) {
			a.Cents++
			return fmt.Sprint(in, " as payment ", a.Cents), nil
		}))
	return []*grains.Kind{till, order.Kind(func(w *workflow.Run, _ int) (string, error) {
		return workflow.Call(w, pay.IdempotencyKey(idempotencyKey), "a", in)
	})}
}

func TestAppliedCallGetsItsReplyInAnotherVersion(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"", "once"} {
		old, upgraded := payingOnce(quote{1}, key), payingOnce(renamedQuote{10}, key, grains.UpgradeValue(1, tenfold))
		for want, programs := range map[string][2][]*grains.Kind{"{1} as payment 1": {old, upgraded}, "{10} as payment 1": {upgraded, old}} {
			bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
				n.Deploy(old...)
				n.must(n.PauseGrains(t.Context()))
				do(t, n, order.Start, "o", 0)
				n.Deploy(programs[0]...)
				n.loseCommitsAfter(" as payment ")
				n.must(n.ResumeGrains(t.Context()))
				n.Settle()
				n.Stop()
				n.Store.OnCommit(nil)

				n.Deploy(programs[1]...)
				n.Advance(time.Minute)
				wantRun(t, n, workflow.Succeeded, want)
			})
		}
	}
}

// loseCommitsAfter lets the first commit that contains a text be the last one that is stored, as if the node were killed.
func (n *realNode) loseCommitsAfter(text string) {
	var killed atomic.Bool
	n.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		if killed.Load() {
			return slices.Repeat([]storage.Verdict{{Status: storage.Done}}, len(c.Batches))
		}
		for _, b := range c.Batches {
			if slices.ContainsFunc(b.Records, func(r storage.Record) bool { return bytes.Contains(r.Value, []byte(text)) }) {
				killed.Store(true)
			}
		}
		return c.Do()
	})
}

var addLater = grains.Write[none, none]("Desk", "AddLater")

// quoteQueue returns a queue, and a program in which a run and a grain add a job each.
func quoteQueue[Q any](performer string, in Q, upgrades ...workflow.JobUpgrade[Q]) (workflow.Queue[Q, string], []*grains.Kind) {
	q := workflow.NewQueue[Q, string]("Quotes").UpgradeRequest(upgrades...)
	f := workflow.New[Q, string]("Quote")
	kinds := []*grains.Kind{
		order.Kind(func(w *workflow.Run, _ int) (string, error) { return q.Do(w, "main", workflow.Job[Q]{Request: in}) }),
		grains.New("Desk", grains.OnWrite(addLater, func(_ *account, t *grains.Turn, _ none) (none, error) {
			q.Add.Send(t, "main", workflow.Job[Q]{ID: "sent", Request: in}, grains.After(time.Second))
			return none{}, nil
		})),
	}
	switch {
	case performer == "workers" || upgrades == nil:
		return q, append(kinds, q.Kind(workflow.Limits{}, nil))
	case performer == "function":
		return q, append(kinds, q.Kind(workflow.Limits{}, func(_ *workflow.Attempt, in Q) (string, error) { return "", rejected.Refuse("%v", in) }))
	default:
		return q, append(kinds, q.KindFor(workflow.Limits{}, f), f.Kind(func(_ *workflow.Run, in Q) (string, error) { return "", rejected.Refuse("%v", in) }))
	}
}

func TestUpgradeOfJobs(t *testing.T) {
	t.Parallel()
	for _, performer := range []string{"function", "workflow", "workers"} {
		old, kinds := quoteQueue(performer, quote{1})
		w := grainstest.New(t, kinds...)
		do(t, w, old.Add, "main", workflow.Job[quote]{ID: "leased", Request: quote{2}})
		do(t, w, old.Take.IdempotencyKey("take"), "main", workflow.Take{})
		do(t, w, order.Start, "o", 0)
		do(t, w, addLater, "d", none{})
		w.Settle()

		q, kinds := quoteQueue(performer, renamedQuote{10}, workflow.UpgradeJob(1, tenfold))
		deploy(t, w, kinds...)
		do(t, w, q.Add, "main", workflow.Job[renamedQuote]{ID: "leased", Request: renamedQuote{20}}) // a harmless repetition
		do(t, w, q.Add, "main", workflow.Job[renamedQuote]{ID: "new", Request: renamedQuote{30}})
		w.Advance(2 * time.Second)
		leases := do(t, w, q.Take.IdempotencyKey("take"), "main", workflow.Take{})
		if performer == "workers" {
			leases = append(leases, do(t, w, q.Take, "main", workflow.Take{Max: 9})...)
		}
		for _, l := range leases {
			do(t, w, q.Finish, "main", textOutcome{Token: l.Token, Fault: &workflow.Fault{Refusal: "NO", Message: fmt.Sprint(l.Request)}})
		}
		wantRun(t, w, workflow.Failed, "{10}")
		dead, err := q.Dead.Call(t.Context(), w, "main", "")
		var got []string
		for _, j := range dead {
			got = append(got, fmt.Sprint(j.ID, j.Request, j.Fault.Message))
		}
		if !slices.Equal(got, []string{"leased{20}{20}", "new{30}{30}", "sent{10}{10}"}) {
			t.Errorf("%s: the dead jobs are %q, %v", performer, got, err)
		}
	}
}
