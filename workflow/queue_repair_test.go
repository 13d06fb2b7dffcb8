package workflow_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/workflow"
)

func TestQueueDescribesItself(t *testing.T) {
	t.Parallel()
	limit := &workflow.Limit{Running: 1}
	r := newQueueRig(t, forWorkers(workflow.Limits{Total: workflow.Limit{Running: 7}}))
	queueDo(r, chores.Add, textJob{At: r.Now().Add(time.Hour)})
	r.Advance(time.Minute)
	r.add("a1")
	r.Advance(time.Minute)
	r.add("a2")
	queueDo(r, chores.SetLimit, workflow.Override{Limit: limit})
	for n := range 101 {
		queueDo(r, chores.SetLimit, workflow.Override{Group: new(fmt.Sprintf("%03d", n)), Limit: limit})
	}
	queueDo(r, chores.Finish, textOutcome{Token: r.take("a1")[0].Token, Fault: &workflow.Fault{Refusal: "NO"}})
	queueDo(r, chores.Pause, true)

	info := queueRead(r, chores.Describe, struct{}{})
	got := fmt.Sprint(info.Stats, info.Paused, info.Performer, info.Limits.Total, info.Limits.Retries.Timeout, len(info.Overrides))
	if want := "{2 0 1} trueworkers{7 0 0s} 1m0s 100"; got != want || info.Oldest.Unix() != r.Now().Unix() {
		t.Errorf("the queue is %s since %v, want %s since %v", got, info.Oldest, want, r.Now())
	}
	if got := r.listed(); !slices.Equal(got, []int64{-1, r.Now().Unix()}) {
		t.Errorf("the index has %v", got)
	}
}

func TestQueueChangesItsPerformer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limits := workflow.Limits{Total: workflow.Limit{Running: 1}, Retries: workflow.Retries{Attempts: 1, Timeout: time.Hour}}
		r := newQueueRig(t, chores.Kind(limits, func(a *workflow.Attempt, _ string) (string, error) {
			<-a.Done()
			return "", a.Err()
		}))
		for _, request := range []string{"running", strings.Repeat("x", 100<<10), "waiting"} {
			queueDo(r, assign, textJob{Request: request, Tag: request[:7]})
		}

		r.deploy(forWorkers(limits))
		r.Advance(time.Minute)
		r.finish(r.take("running")...) // its task has not failed
		lease := r.take("waiting")
		queueDo(r, assign, textJob{Request: "last", Tag: "last"})

		r.deploy(chores.Kind(limits, doChore))
		queueRefuses(r, chores.Take, workflow.Take{}, workflow.Invalid, "itself")
		r.finish(lease...)
		heard := r.boss().Heard
		if len(heard) != 4 || !errors.Is(heard[1].Fault.Err(), failure.Limit) || heard[3].Reply != "did last" {
			t.Errorf("the boss has heard %+v", heard)
		}

		r.deploy(forWorkers(limits))
		r.add("a1")
		r.Advance(2 * time.Hour)
		r.deploy(chores.Kind(limits, doChore))
		r.Advance(time.Minute) // nobody calls the queue
		r.counts(0, 0, 0)
	})
}

func TestQueueFollowsNewLimits(t *testing.T) {
	t.Parallel()
	daily := workflow.Limit{Starts: 1, Per: 24 * time.Hour}
	r := newQueueRig(t, forWorkers(workflow.Limits{Group: daily, Retries: workflow.Retries{Timeout: time.Hour}}))
	names := make([][]string, 3)
	for group := range 40 { // more than one turn reviews
		for n := range names {
			names[n] = append(names[n], fmt.Sprintf("%c%d", 'A'+group, n))
			r.add(names[n][group])
		}
	}
	r.take(names[0]...)

	r.deploy(forWorkers(workflow.Limits{Group: workflow.Limit{Running: 2}}))
	r.Advance(time.Minute)
	second := r.take(names[1]...)
	r.finish(second...)

	r.deploy(forWorkers(workflow.Limits{Group: workflow.Limit{Running: 1}}))
	r.take() // before the groups have been reviewed
}

func TestQueueChecksItsRequestType(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, forWorkers(workflow.Limits{}))
	queueTell(r, chores.Add, "main", textJob{ID: "text"})
	numbers := workflow.NewQueue[int, string]("Chores").Kind(workflow.Limits{}, nil)
	if err := r.Deploy(numbers); err == nil {
		t.Fatal("a program would misread the waiting job")
	}
	queueTell(r, chores.Drop, "main", "text")
	r.Advance(time.Minute)
	if err := r.Deploy(numbers); err != nil {
		t.Errorf("the queue is empty, but: %v", err)
	}
}
