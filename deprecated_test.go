//nolint:staticcheck // Released programs may still use the deprecated names.
package quern_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// completions receives the results of submitted operations.
type completions chan error

func (c completions) Completed(_ uint64, err error) { c <- err }

func (c completions) want(t *testing.T, want error) {
	t.Helper()
	if err := <-c; !errors.Is(err, want) {
		t.Fatalf("the operation ended with %v, want %v", err, want)
	}
}

func addition(delta int64) *handles.Operation {
	return &handles.Operation{
		Method:  handles.CounterAdd,
		Key:     "hits",
		Request: &quernv1.CounterServiceAddRequest{Key: "hits", Delta: &delta},
		Reply:   new(quernv1.CounterServiceAddResponse),
	}
}

func wantSum(t *testing.T, op *handles.Operation, want int64) {
	t.Helper()
	if got := op.Reply.(*quernv1.CounterServiceAddResponse).GetValue(); got != want {
		t.Errorf("the reply is %d, want %d", got, want)
	}
}

func TestSubmitListKeepsTheOrder(t *testing.T) {
	t.Parallel()
	done := make(completions, 2)
	second := &handles.Submission{Op: *addition(10), Done: done}
	first := &handles.Submission{Op: *addition(1), Done: done, Next: second}
	openOneShard(t).SubmitList(first)
	done.want(t, nil)
	done.want(t, nil)
	wantSum(t, &first.Op, 1)
	wantSum(t, &second.Op, 11)
}

func TestSubmitInASession(t *testing.T) {
	t.Parallel()
	node := openOneShard(t)
	done := make(completions, 1)
	var session string
	node.OpenSession(0, func(id string, _ uint64, err error) {
		session = id
		done <- err
	})
	done.want(t, nil)
	submit := func(want error) *handles.Operation {
		op := addition(5)
		op.Session = handles.Session{ID: session, Number: 1}
		node.Submit(op, time.Time{}, done)
		done.want(t, want)
		return op
	}
	wantSum(t, submit(nil), 5)
	wantSum(t, submit(nil), 5)
	node.CloseSession(0, session, done.Completed)
	done.want(t, nil)
	submit(failure.SessionExpired)
}

func TestSubmittedWaitsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := openOneShard(t)
		done := make(completions, 1)
		acquire := func(owner string) (cancel func(final bool)) {
			defer synctest.Wait()
			minute := durationpb.New(time.Minute)
			request := &quernv1.LockServiceAcquireRequest{Key: "door", Owner: owner, Ttl: minute, Wait: minute}
			op := &handles.Operation{Method: handles.LockAcquire, Key: "door", Request: request, Reply: new(quernv1.LockServiceAcquireResponse)}
			return node.SubmitWait(op, time.Time{}, done)
		}
		acquire("first")
		done.want(t, nil)

		cancel := acquire("second")
		cancel(true)
		done.want(t, failure.Canceled)

		acquire("third")
		node.EndWaits()
		done.want(t, failure.Stopping)
	})
}

func TestRoutesNameEachShard(t *testing.T) {
	t.Parallel()
	routes, err := openOneShard(t).Routes(t.Context(), 0)
	if err != nil || routes.GetShardsTotal() != 1 || len(routes.GetRoutes()) != 1 {
		t.Errorf("got %v, %v", routes, err)
	}
}

func TestRemovedFastPathsAreRefused(t *testing.T) {
	t.Parallel()
	node := openOneShard(t)
	if direct := node.Direct(); direct != nil {
		t.Errorf("Direct returned %v", direct)
	}
	done := make(completions, 1)
	node.SubmitAdds(&handles.Adds{Done: done})
	done.want(t, failure.UnknownMethod)
}

func TestOnceSetsTheIdempotencyKey(t *testing.T) {
	t.Parallel()
	node := openOneShard(t)
	for range 2 {
		_, err := node.Counter("hits").Once("call").Add(t.Context(), 1)
		txn := node.Txn("hits").Once("transaction")
		txn.CounterAdd("hits", 10)
		batch := handles.NewBatch(node)
		batch.CounterAdd("hits", 100).Once("batch")
		if err := errors.Join(err, txn.Commit(t.Context()), batch.Do(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
	if sum, err := node.Counter("hits").Get(t.Context()); sum != 111 || err != nil {
		t.Errorf("the sum is %d, %v; want 111", sum, err)
	}
}
