package workflow_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

type (
	textJob     = workflow.Job[string]
	textDone    = workflow.Done[string]
	textLease   = workflow.Lease[string]
	textOutcome = workflow.Outcome[string]
)

const unwanted = failure.Refusal("UNWANTED")

var (
	chores = workflow.NewQueue[string, string]("Chores")

	// A boss adds jobs to Chores/main, and keeps their results.
	assign   = grains.Write[textJob, struct{}]("Boss", "Assign")
	hear     = grains.Write[textDone, struct{}]("Boss", "Hear")
	tally    = grains.Write[int, struct{}]("Boss", "Tally")
	bossSays = grains.Read[struct{}, boss]("Boss", "Says")
)

type boss struct {
	Heard []textDone
	Users []string // on whose behalf each Done has come
	Total int
}

// queueRig is a world with the queue Chores and the kind Boss.
type queueRig struct {
	*grainstest.World

	t      *testing.T
	others []*grains.Kind
	deaf   atomic.Pointer[error] // the error of Boss.Hear
	calls  int
}

func newQueueRig(t *testing.T, queue *grains.Kind, others ...*grains.Kind) *queueRig {
	t.Helper()
	r := &queueRig{t: t}
	bosses := grains.New("Boss",
		grains.OnWrite(assign, func(_ *boss, t *grains.Turn, j textJob) (struct{}, error) {
			j.Reply = "Hear"
			chores.Add.Send(t, "main", j)
			return struct{}{}, nil
		}),
		grains.OnWrite(hear, func(b *boss, t *grains.Turn, d textDone) (struct{}, error) {
			if err := r.deaf.Load(); err != nil {
				return struct{}{}, *err
			}
			d.Reply = d.Reply[:min(len(d.Reply), 100)]
			b.Heard = append(b.Heard, d)
			b.Users = append(b.Users, t.Caller().User)
			return struct{}{}, nil
		}).Internal(),
		grains.OnWrite(tally, func(b *boss, _ *grains.Turn, n int) (struct{}, error) {
			b.Total += n
			return struct{}{}, nil
		}),
		grains.OnRead(bossSays, func(b *boss, _ *grains.View, _ struct{}) (boss, error) { return *b, nil }))
	r.others = append([]*grains.Kind{bosses}, others...)
	r.World = grainstest.New(t, append([]*grains.Kind{queue}, r.others...)...)
	return r
}

func (r *queueRig) deploy(queue *grains.Kind) {
	r.t.Helper()
	if err := r.Deploy(append([]*grains.Kind{queue}, r.others...)...); err != nil {
		r.t.Fatal(err)
	}
}

// queueTry calls a method of the grain "main" until the outcome is known, and lets the world settle.
func queueTry[Q, A any](r *queueRig, m grains.WriteMethod[Q, A], in Q) (A, error) {
	r.calls++
	for {
		out, err := m.IdempotencyKey(fmt.Sprint(r.calls)).Call(r.t.Context(), r, "main", in)
		if !errors.Is(err, failure.OutcomeUnknown) {
			r.Settle()
			return out, err
		}
	}
}

// queueDo is queueTry for a call that must succeed.
func queueDo[Q, A any](r *queueRig, m grains.WriteMethod[Q, A], in Q) A {
	r.t.Helper()
	out, err := queueTry(r, m, in)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// queueRefuses checks that a call is refused, with a message that contains the text.
func queueRefuses[Q, A any](r *queueRig, m grains.WriteMethod[Q, A], in Q, want failure.Refusal, text string) {
	r.t.Helper()
	if _, err := queueTry(r, m, in); !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		r.t.Errorf("%.200v: got %v, want %v with %q", fmt.Sprint(in), err, want, text)
	}
}

func queueRead[Q, A any](r *queueRig, m grains.ReadMethod[Q, A], in Q) A {
	r.t.Helper()
	out, err := m.Call(r.t.Context(), r, "main", in)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// add adds jobs whose IDs are their requests, and whose groups are the first letters of those.
func (r *queueRig) add(names ...string) {
	r.t.Helper()
	for _, name := range names {
		queueDo(r, chores.Add, textJob{Request: name, ID: name, Group: name[:1]})
	}
}

// take takes all jobs that may start, and checks their requests.
func (r *queueRig) take(want ...string) []textLease {
	r.t.Helper()
	leases := queueDo(r, chores.Take, workflow.Take{Max: 100})
	var got []string
	for _, l := range leases {
		got = append(got, l.Request)
	}
	if !slices.Equal(got, want) {
		r.t.Fatalf("took %.20q, want %.20q", got, want)
	}
	return leases
}

func (r *queueRig) finish(leases ...textLease) {
	r.t.Helper()
	for _, l := range leases {
		queueDo(r, chores.Finish, textOutcome{Token: l.Token, Reply: "did " + l.Request})
	}
}

func (r *queueRig) counts(waiting, running, dead int) {
	r.t.Helper()
	want := workflow.Stats{Waiting: waiting, Running: running, Dead: dead}
	if got := queueRead(r, chores.Stats, struct{}{}); got != want {
		r.t.Fatalf("the queue has %+v, want %+v", got, want)
	}
}

func (r *queueRig) boss() boss {
	r.t.Helper()
	return queueRead(r, bossSays, struct{}{})
}

// listed returns the index values of the queues that exist.
func (r *queueRig) listed() (all []int64) {
	r.t.Helper()
	index := grains.NewIndex[workflow.Stats, int64]("Chores", "workflow_queue")
	for m, err := range index.Scan(r.t.Context(), r, grains.Range[int64]{}) {
		if err != nil {
			r.t.Fatal(err)
		}
		all = append(all, m.Value)
	}
	return all
}

func forWorkers(l workflow.Limits) *grains.Kind { return chores.Kind(l, nil) }

func doChore(_ *workflow.Attempt, request string) (string, error) { return "did " + request, nil }
