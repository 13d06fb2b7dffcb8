package workflow_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

var packings atomic.Uint64

// packAnew returns a packed duration whose bytes differ in each call, because its field first has another value.
func packAnew(d time.Duration) *anypb.Any {
	packed, _ := anypb.New(durationpb.New(d))
	packed.Value = append(protowire.AppendVarint([]byte{1 << 3}, packings.Add(1)), packed.GetValue()...)
	return packed
}

func TestThePackingOfAnAnyDoesNotMatter(t *testing.T) {
	t.Parallel()
	type envelope struct{ Events []*anypb.Any }
	t.Run("message", func(t *testing.T) { testPacking(t, packAnew) })
	t.Run("plain", func(t *testing.T) {
		testPacking(t, func(d time.Duration) envelope { return envelope{[]*anypb.Any{packAnew(d)}} })
	})
}

func testPacking[Q any](t *testing.T, pack func(time.Duration) Q) {
	post := grains.Write[Q, int]("Wall", "Post")
	flow, child := workflow.New[Q, int]("Flow"), workflow.New[Q, int]("Child")
	step, jobs := workflow.NewStep[Q, int]("Step"), workflow.NewQueue[Q, int]("Jobs")
	work := func(a *workflow.Attempt, _ Q) (int, error) { return post.Call(a, a, "run", pack(time.Second)) }
	w := grainstest.New(t,
		grains.New("Wall", grains.OnWrite(post, func(posts *int, _ *grains.Turn, _ Q) (int, error) {
			*posts++
			return *posts, nil
		})),
		jobs.Kind(workflow.Limits{}, work),
		child.Kind(func(*workflow.Run, Q) (int, error) { return 0, nil }),
		flow.Kind(func(w *workflow.Run, _ Q) (int, error) {
			_, _ = step.Do(w, pack(time.Second))
			_, _ = child.Do(w, "c", pack(time.Second))
			_, _ = jobs.Do(w, "main", workflow.Job[Q]{Request: pack(time.Second)})
			_ = workflow.Transact(w, "post", "run", func(txn *handles.Txn) { post.In(txn, "run", pack(time.Second)) })
			return workflow.Call(w, post, "run", pack(time.Second))
		}, workflow.OnStep(step, work)))

	do(t, w, flow.Start, "f", pack(time.Second))
	w.Settle()
	do(t, w, flow.Start, "f", pack(time.Second))
	wantRefusal(t, w, flow.Start, "f", pack(time.Minute), workflow.Exists)
	if s := status(t, w, flow, "f"); s.Result != 4 {
		t.Errorf("the run is %+v, want four posts", s)
	}

	for _, try := range []struct {
		value time.Duration
		want  error
	}{{time.Second, nil}, {time.Second, nil}, {time.Minute, failure.IDReused}} {
		if _, err := post.IdempotencyKey("call").Call(t.Context(), w, "client", pack(try.value)); !errors.Is(err, try.want) {
			t.Errorf("the call has returned %v, want %v", err, try.want)
		}
		txn := handles.NewTxn(w, "client").IdempotencyKey("transaction")
		post.In(txn, "client", pack(try.value))
		if err := txn.Commit(t.Context()); !errors.Is(err, try.want) {
			t.Errorf("the transaction has returned %v, want %v", err, try.want)
		}
	}
}
