package workflow_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

func TestQueueOrder(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	r.add("a1", "a2", "a3", "b1", "b2", "c1", "a1")
	queueDo(r, chores.Add, textJob{Request: "lowest", Group: "c", Priority: -1 << 31})
	queueDo(r, chores.Add, textJob{Request: "urgent", Group: "d", Priority: 1})
	queueDo(r, chores.Add, textJob{Request: "later", Priority: 9, At: r.Now().Add(time.Second)})
	r.take("urgent", "a1", "b1", "c1", "a2", "b2", "a3", "lowest")
	r.Advance(time.Second - time.Millisecond)
	r.take()
	r.Advance(time.Millisecond)
	r.take("later")
}

func TestQueueRates(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{
		Total: workflow.Limit{Starts: 10, Per: time.Second},
		Group: workflow.Limit{Starts: 1, Per: time.Hour},
	}))
	r.add("a1", "b1", "c1", "d1")
	r.finish(r.take("a1", "b1")...) // the starts of 200 ms
	r.Advance(100 * time.Millisecond)
	r.finish(r.take("c1")...)
	r.Advance(30 * time.Minute)
	r.add("a2") // the group has been idle, but has not rested
	r.finish(r.take("d1")...)
	r.Advance(30*time.Minute - 101*time.Millisecond)
	r.take()
	r.Advance(time.Millisecond)
	r.finish(r.take("a2")...)
}

func TestQueueLeases(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{Retries: workflow.Retries{Timeout: 10 * time.Second, Attempts: 2}}))
	r.add("a1")
	first := r.take("a1")[0]
	for _, guess := range []string{"", "a1", " a1", "AAAAAAAAAAAAAAAAAAAAAAAAAA a1", first.ID + " a1", strings.Repeat(" x", 5000)} {
		queueRefuses(r, chores.Finish, textOutcome{Token: guess}, workflow.Lost, "")
		queueRefuses(r, chores.Extend, guess, workflow.Lost, "")
	}
	r.Advance(9 * time.Second)
	if until := queueDo(r, chores.Extend, first.Token); !until.Equal(first.Until.Add(9 * time.Second)) {
		t.Errorf("the lease until %v was extended to %v", first.Until, until)
	}
	r.Advance(9 * time.Second)
	r.counts(0, 1, 0)
	r.Advance(2 * time.Second)
	second := r.take("a1")[0]
	if second.ID != first.ID || second.Attempt != 2 {
		t.Errorf("%+v follows %+v", second, first)
	}
	queueRefuses(r, chores.Finish, textOutcome{Token: first.Token}, workflow.Lost, "expired")
	r.Advance(10 * time.Second)
	if dead := queueRead(r, chores.Dead, ""); len(dead) != 1 || !errors.Is(dead[0].Fault.Err(), failure.DeadlineExceeded) {
		t.Errorf("the dead jobs are %+v", dead)
	}

	queueDo(r, chores.Drop, "a1")
	r.add("a1")
	if other := r.take("a1")[0]; other.ID == first.ID {
		t.Errorf("two jobs have the idempotency key %s", other.ID)
	}
}

func TestQueueRefusesBadInput(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	long := strings.Repeat("x", 257)
	queueRefuses(r, chores.Add, textJob{Request: strings.Repeat("x", 60<<10)}, workflow.TooLarge, "limit 61440")
	queueRefuses(r, chores.Add, textJob{ID: long}, workflow.TooLarge, "ID")
	queueRefuses(r, chores.Add, textJob{Group: long}, workflow.TooLarge, "group")
	queueRefuses(r, chores.Add, textJob{Tag: strings.Repeat(long, 20)}, workflow.TooLarge, "tag")
	queueRefuses(r, chores.Add, textJob{At: time.Date(9999, 12, 31, 23, 59, 59, 1e9-1, time.UTC)}, workflow.Invalid, "year")
	queueRefuses(r, chores.Add, textJob{Reply: "Hear"}, workflow.Invalid, "does not come from a grain")
	queueRefuses(r, chores.Add, textJob{IfTaken: "skip"}, workflow.Invalid, "IfTaken")
	queueRefuses(r, chores.Add, textJob{At: r.Now(), Deadline: r.Now()}, workflow.Invalid, "Deadline")
	for _, in := range []workflow.Take{{Max: -1}, {Max: 101}, {Wait: -1}, {Wait: 30}, {Wait: time.Minute}} {
		queueRefuses(r, chores.Take, in, workflow.Invalid, "must be between")
	}
	for _, l := range []workflow.Limit{{Running: -1}, {Starts: 1}, {Starts: 1, Per: 60}, {Starts: 1, Per: 1 << 62}} {
		queueRefuses(r, chores.SetLimit, workflow.Override{Limit: &l}, workflow.Invalid, "invalid limit")
		if err := r.Deploy(forWorkers(workflow.Limits{Group: l})); err == nil || !strings.Contains(err.Error(), "limits of the queue Chores") {
			t.Errorf("a program with the limit %+v: %v", l, err)
		}
	}
	queueRefuses(r, chores.SetLimit, workflow.Override{Group: &long}, workflow.Invalid, "group")
	for _, m := range []grains.WriteMethod[string, struct{}]{chores.Retry, chores.Drop, chores.Interrupt} {
		queueRefuses(r, m, "nobody", workflow.NotFound, `"nobody"`)
	}
	for from, reply := range map[string]string{"Boss": "Boss/Hear", "Chores": "Hear"} {
		_, err := chores.Add.Call(t.Context(), r.As(grains.Caller{Kind: from, Key: "main"}), "main", textJob{Reply: reply})
		if !errors.Is(err, workflow.Invalid) {
			t.Errorf("a job of %s that replies to %s: %v", from, reply, err)
		}
	}
	r.take()
	if all := r.listed(); len(all) != 0 {
		t.Errorf("a queue exists: %v", all)
	}
}

// The largest job fits into a reply by itself, and so does a page of dead jobs.
func TestQueueLargeJobs(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	largest, escaped := strings.Repeat("x", 60<<10-2), strings.Repeat("\x00", 255)
	const jobs = 18
	for n := range jobs {
		queueDo(r, chores.Add, textJob{Request: largest, ID: escaped + string(rune('a'+n)), Group: escaped + "<"})
	}
	for range jobs {
		fault := &workflow.Fault{Refusal: "NO", Message: strings.Repeat("<", 10_000)}
		queueDo(r, chores.Finish, textOutcome{Token: r.take(largest)[0].Token, Fault: fault})
	}
	seen := 0
	for page := queueRead(r, chores.Dead, ""); len(page) > 0; page = queueRead(r, chores.Dead, page[len(page)-1].ID) {
		seen += len(page)
	}
	if seen != jobs {
		t.Errorf("the pages have %d dead jobs, want %d", seen, jobs)
	}

	queueDo(r, assign, textJob{Request: "small"})
	queueDo(r, chores.Finish, textOutcome{Token: r.take("small")[0].Token, Reply: strings.Repeat("x", 256<<10)})
	if heard := r.boss().Heard; len(heard) != 1 || !errors.Is(heard[0].Fault.Err(), failure.Limit) {
		t.Errorf("after a result that is too large: %+v", heard)
	}
}

func TestQueueInTransactions(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	txn := handles.NewTxn(r, "home")
	chores.Add.In(txn, "main", textJob{Request: "one"})
	chores.Add.In(txn, "main", textJob{Request: "two"})
	if err := txn.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	lease := r.take("one", "two")[0]

	// A worker's write happens only together with the end of its lease.
	for _, want := range []error{nil, workflow.Lost} {
		txn := handles.NewTxn(r, "home")
		tally.In(txn, "main", 1)
		chores.Finish.In(txn, "main", textOutcome{Token: lease.Token})
		chores.Take.In(txn, "main", workflow.Take{Wait: 30 * time.Second})
		if err := txn.Commit(t.Context()); !errors.Is(err, want) || r.boss().Total != 1 {
			t.Errorf("got %v and the total %d, want %v and 1", err, r.boss().Total, want)
		}
	}
}

// A waiting worker gets a job as soon as it may start, whatever has kept it back.
func TestQueueWakesWorkers(t *testing.T) {
	t.Parallel()
	one, slow := workflow.Limit{Running: 1}, workflow.Limit{Starts: 1, Per: 5 * time.Second}
	for name, c := range map[string]struct {
		limits workflow.Limits
		block  func(*queueRig) (unblock func())
	}{
		"no job": {block: func(r *queueRig) func() { return func() { r.add("a1") } }},
		"a pause": {block: func(r *queueRig) func() {
			queueDo(r, chores.Pause, true)
			r.add("a1")
			return func() { queueDo(r, chores.Pause, false) }
		}},
		"a delay": {block: func(r *queueRig) func() {
			queueDo(r, chores.Add, textJob{Request: "a1", At: r.Now().Add(5 * time.Second)})
			return func() { r.Advance(5 * time.Second) }
		}},
		"the total rate":   {workflow.Limits{Total: slow}, blockUntilRested},
		"the group's rate": {workflow.Limits{Group: slow}, blockUntilRested},
		"a full queue":     {workflow.Limits{Total: one}, blockUntilFinished},
		"a full group":     {workflow.Limits{Group: one}, blockUntilFinished},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := newQueueRig(t, forWorkers(c.limits))
				unblock := c.block(r)
				taken := make(chan string, 2)
				for range 2 {
					go func() {
						leases, err := chores.Take.Call(context.WithoutCancel(t.Context()), r, "main", workflow.Take{Wait: 20 * time.Second})
						taken <- fmt.Sprint(len(leases), err)
					}()
				}
				synctest.Wait()
				if len(taken) != 0 {
					t.Fatalf("a worker has not waited: %s", <-taken)
				}
				unblock()
				synctest.Wait()
				if len(taken) != 1 || <-taken != "1 <nil>" {
					t.Error("not exactly one worker has returned with the job")
				}
				r.Advance(20 * time.Second)
				if got := <-taken; got != "0 <nil>" {
					t.Errorf("the other worker has got %s", got)
				}
			})
		})
	}
}

func blockUntilRested(r *queueRig) func() {
	r.add("a0", "a1")
	r.take("a0")
	return func() { r.Advance(5 * time.Second) }
}

func blockUntilFinished(r *queueRig) func() {
	r.add("a0", "a1")
	leases := r.take("a0")
	return func() { r.finish(leases...) }
}
