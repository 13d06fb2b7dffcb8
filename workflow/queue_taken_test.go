package workflow_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/workflow"
)

func (r *queueRig) deadOf(want error) {
	r.t.Helper()
	if dead := queueRead(r, chores.Dead, ""); len(dead) != 1 || !errors.Is(dead[0].Fault.Err(), want) {
		r.t.Fatalf("the dead jobs are %+v, want one with %v", dead, want)
	}
}

func TestQueueUsesTheKeyOfItsRunAgain(t *testing.T) {
	t.Parallel()
	var mended atomic.Bool
	mended.Store(true)
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(writeAndRefuse(&mended)))
	for range 2 {
		r.add("a1", "a1")
		queueTell(r, errandEnds.WriteMethod, "a1", "well")
	}
	queueDo(r, chores.Add, textJob{ID: "a1", IfTaken: workflow.Refuse})
	r.deadOf(workflow.Exists)
	for _, choice := range []workflow.IfTaken{workflow.Replace, workflow.Replace, workflow.Follow} {
		queueDo(r, chores.Add, textJob{ID: "a1", IfTaken: choice})
	}
	r.Advance(time.Hour)
	r.counts(1, 1, 0)
	queueTell(r, errandEnds.WriteMethod, "a1", "well")
	r.counts(0, 1, 0)
	if total := r.boss().Total; total != 5 {
		t.Errorf("%d runs have begun, want 5", total)
	}
	if id := do(t, r, chores.Add, "{acme}:mail", textJob{}); grains.Tenant(id) != "acme" {
		t.Errorf("the run has the key %s", id)
	}
}

func TestQueueRefusesARepetitionThatWouldGetNoDone(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	queueDo(r, assign, textJob{ID: "j"})
	queueDo(r, assign, textJob{ID: "j"})
	_, err := chores.Add.Call(t.Context(), r.As(grains.Caller{Kind: "Boss", Key: "other"}), "main", textJob{ID: "j", Reply: "Hear"})
	if !errors.Is(err, workflow.Taken) {
		t.Errorf("the second sender got %v", err)
	}
}

func TestDeadlineCancelsTheRunOfAJob(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(doChore))
	queueDo(r, chores.Add, textJob{ID: "j", Deadline: r.Now().Add(time.Hour)})
	r.Advance(time.Hour)
	r.runIs(errand, "j", workflow.Stopped, "")
	r.deadOf(workflow.TimedOut)
}

func TestRunEndsAJobThatHasBegun(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		var running atomic.Int64
		queue := chores.Kind(workflow.Limits{Retries: workflow.Retries{Timeout: time.Hour}}, func(a *workflow.Attempt, request string) (string, error) {
			running.Add(1)
			defer running.Add(-1)
			if request != "fails" {
				<-a.Done()
				time.Sleep(20 * time.Second) // long enough to be abandoned
			}
			return "", io.ErrUnexpectedEOF
		})
		n.Deploy(queue, manager.Kind(func(w *workflow.Run, request string) (string, error) {
			return chores.Do(w, "main", textJob{Request: request, Interruptible: true, Deadline: w.Now().Add(30 * time.Second)})
		}))
		for key, want := range map[string]error{"fails": workflow.Canceled, "hangs": workflow.Canceled, "expires": workflow.TimedOut} {
			do(t, n, manager.Start, key, key)
			n.Settle()
			if key != "expires" {
				do(t, n, manager.Cancel, key, "")
			}
			if _, err := manager.Wait(t.Context(), n, key); !errors.Is(err, want) || running.Load() != 0 {
				t.Errorf("%s: the run has ended with %v, while %d attempts are running", key, err, running.Load())
			}
		}
	})
}

func TestRetryOfAJobWhoseRunNeverBegan(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(doChore), managers())
	queueDo(r, chores.Pause, true)
	queueTell(r, manager.Start, "m", "")
	dropped := queueRead(r, chores.Pending, "")[0].ID
	queueTell(r, errandEnds.WriteMethod, dropped, "well")
	queueDo(r, chores.Drop, dropped)
	r.runIs(errand, dropped, workflow.Stopped, "")
	queueDo(r, chores.Add, textJob{ID: "canceled", IfTaken: workflow.Refuse})
	queueTell(r, errand.Cancel, "canceled", "")
	r.deadOf(workflow.Canceled)

	queueDo(r, chores.Pause, false)
	queueDo(r, chores.Retry, "canceled")
	queueTell(r, manager.Retry, "m", struct{}{})
	r.runIs(errand, "canceled", workflow.Stopped, "")
	if s := status(t, r, errand, dropped); s.Phase != workflow.Succeeded {
		t.Errorf("the run has not read its signal: %+v", s)
	}
}

func TestRetryLeavesTheErasedRunOfAJobAlone(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(doChore), managers())
	queueTell(r, manager.Start, "m", "")
	queueTell(r, errand.Erase, history(t, r, manager, "m")[0].Job, none{})
	wantRefusal(t, r, manager.Retry, "m", none{}, workflow.Ended)
}

func TestDroppedJobFreesTheKeyOfItsRun(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(doChore))
	queueDo(r, chores.Pause, true)
	keys := []string{"started", "moved", "added"}
	for _, key := range keys {
		r.add(key)
		queueDo(r, chores.Drop, key)
	}
	queueDo(r, chores.Pause, false)
	queueTell(r, errand.Start, "started", "")
	queueTell(r, chores.Add, "express", textJob{ID: "moved"})
	queueDo(r, chores.Add, textJob{ID: "added", IfTaken: workflow.Refuse})
	for _, key := range keys {
		r.runIs(errand, key, workflow.Running, "")
	}
}

func TestEndingARunWhoseJobIsRetried(t *testing.T) {
	t.Parallel()
	refuse := func(*workflow.Attempt, string) (string, error) { return "", unwanted }
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(refuse))
	keys := []string{"canceled", "aborted", "erased", "kept"}
	r.add(keys...)
	queueDo(r, chores.Pause, true)
	for _, key := range keys {
		queueDo(r, chores.Retry, key)
	}
	queueTell(r, errand.Cancel, "canceled", "")
	queueTell(r, errand.Abort, "aborted", "")
	queueTell(r, errand.Erase, "erased", none{})
	r.counts(1, 0, 3)
	r.runIs(errand, "canceled", workflow.Stopped, "")
}

func TestWaitRightAfterAddSkipsThePreviousRun(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(chores.KindFor(workflow.Limits{}, errand), errand.Kind(func(_ *workflow.Run, day string) (string, error) { return day, nil }))
		for day := range 50 {
			want := fmt.Sprint(day)
			do(t, n, chores.Add, "main", textJob{ID: "j", Request: want})
			if got, err := errand.Wait(t.Context(), n, "j"); got != want {
				t.Fatalf("got %q, %v; want %q", got, err, want)
			}
			n.Advance(time.Millisecond)
		}
	})
}

func TestCallsRightAfterAddReachTheRun(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		n.Deploy(chores.KindFor(workflow.Limits{}, errand), errands(doChore))
		for _, name := range []string{"Ends", "Cancel", "Abort"} {
			call := grains.Write[string, json.RawMessage]("Errand", name) // as a program of 0.5.0 declares it
			for _, text := range []string{"to a free key", "to a used key"} {
				replied := make(chan error, 1)
				n.blockFor(100*time.Millisecond, "Errand", "workflow_begin", func() {
					do(t, n, chores.Add, "main", textJob{ID: name, IfTaken: workflow.Replace})
					go func() {
						_, err := call.Call(t.Context(), n, name, text)
						replied <- err
					}()
				})
				err := <-replied
				if s := status(t, n, errand, name); err != nil || !strings.Contains(fmt.Sprint(s.Result, s.Fault), text) {
					t.Errorf("%s %s has got %v, and the run is %+v", name, text, err, s)
				}
			}
			wantRefusal(t, n, call, "nobody", "", workflow.NotFound)
		}
		wantRefusal(t, n, errandEnds.WriteMethod, "Ends", "", workflow.Ended)
	})
}

func TestFailureIsReportedUntilALaterJobSucceeds(t *testing.T) {
	t.Parallel()
	for _, follows := range []bool{true, false} {
		r := newQueueRig(t, forWorkers(oneAttempt))
		r.add("j")
		token, later := r.take("j")[0].Token, textJob{ID: "j", Request: "later", IfTaken: workflow.Follow}
		if follows {
			queueDo(r, chores.Add, later)
		}
		queueDo(r, chores.Finish, textOutcome{Token: token, Fault: &workflow.Fault{Refusal: "NO_INK"}})
		for range 2 {
			queueDo(r, chores.Add, later)
			if f := queueRead(r, chores.Pending, "")[0].Fault; !strings.Contains(fmt.Sprint(f), "NO_INK") || len(r.listed()) != 2 {
				t.Errorf("the later job has the fault %v, and the queue is listed as %v", f, r.listed())
			}
		}
		r.finish(r.take("later")...)
		if all := r.listed(); len(all) != 1 {
			t.Errorf("after a success, the queue is listed as %v", all)
		}
	}
}

func TestReplacementKeepsItsPlaceItsTurnAndItsAge(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	r.add("a1")
	oldest := queueRead(r, chores.Describe, none{}).Oldest
	r.Advance(time.Minute)
	r.add("b1", "b2")
	for _, id := range []string{"b1", "a1"} {
		queueDo(r, chores.Add, textJob{ID: id, Request: "new " + id, Group: id[:1], IfTaken: workflow.Follow})
	}
	if got := queueRead(r, chores.Describe, none{}).Oldest; !got.Equal(oldest) {
		t.Errorf("the oldest job is from %v, want %v", got, oldest)
	}
	r.take("new a1", "new b1", "b2")
}

func TestEqualJobKeepsTheSignalsOfItsQueuedRun(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.KindFor(workflow.Limits{}, errand), errands(doChore))
	queueDo(r, chores.Pause, true)
	for _, id := range []string{"same", "other"} {
		r.add(id)
		queueTell(r, errandEnds.WriteMethod, id, "well")
		queueDo(r, chores.Add, textJob{ID: id, Request: "same", IfTaken: workflow.Follow})
	}
	queueDo(r, chores.Pause, false)
	if s := status(t, r, errand, "same"); s.Phase != workflow.Succeeded {
		t.Errorf("the run has not read its signal: %+v", s)
	}
	r.runIs(errand, "other", workflow.Running, "")
}
