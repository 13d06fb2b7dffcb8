package actors_test

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// queuedAdds holds the replies and the completers of operations that each add 1 to a key.
type queuedAdds struct {
	replies []*quernv1.CounterServiceAddResponse
	ends    []end
}

// queueAdds submits n adds while their shard is busy.
func (r *rig) queueAdds(key string, n int, deadline time.Time) (q queuedAdds) {
	r.WhileBusy(r.shardOf(key), func() {
		for range n {
			reply, done := &quernv1.CounterServiceAddResponse{}, make(end, 2)
			r.Submit(r.shardOf(key), &actors.Operation{Kind: "counter", Key: key, Method: "Add", Command: plus(1), Reply: reply}, deadline, done)
			q.replies, q.ends = append(q.replies, reply), append(q.ends, done)
		}
	})
	return q
}

// TestSubmitKeepsItsOrder queues more operations than one runner handles.
func TestSubmitKeepsItsOrder(t *testing.T) {
	t.Parallel()
	r := newRig(t, newMemory())
	if _, err := r.counter("a").Add(t.Context(), 0); err != nil { // loads the grain
		t.Fatal(err)
	}
	q := r.queueAdds("a", 700, time.Time{})
	for i, done := range q.ends {
		if err := <-done; err != nil || q.replies[i].GetValue() != int64(i+1) {
			t.Fatalf("add %d got %d, error %v", i, q.replies[i].GetValue(), err)
		}
	}
}

func TestSubmitRefusesInvalidAndLateOperations(t *testing.T) {
	t.Parallel()
	r := newRig(t, newMemory())
	if err := <-r.queueAdds("", 1, time.Time{}).ends[0]; !errors.Is(err, failure.InvalidKey) {
		t.Error(err)
	}
	if err := <-r.queueAdds("a", 1, time.Unix(1, 0)).ends[0]; !errors.Is(err, failure.DeadlineExceeded) {
		t.Error(err)
	}
}

// TestMemoOfAnEarlierLife checks that the shard reuses the session that a handles.Memo has cached,
// but not after the shard has reloaded or the session has been closed.
func TestMemoOfAnEarlierLife(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	id, memo := r.mustOpen(t, "a"), new(handles.Memo)
	add := func(number uint64) (int64, error) {
		var reply quernv1.CounterServiceAddResponse
		done := make(end, 1)
		r.Submit(r.shardOf("a"), &actors.Operation{
			Kind: "counter", Key: "a", Method: "Add", Session: handles.Session{ID: id, Number: number}, Memo: memo,
			Command: plus(1), Reply: &reply,
		}, time.Time{}, done)
		err := <-done
		return reply.GetValue(), err
	}
	if _, err := add(1); err != nil || memo.Found == nil {
		t.Fatal(err, memo.Found)
	}
	known := memo.Found
	for _, step := range []struct {
		number uint64
		err    error
	}{{2, nil}, {1, nil}} {
		if _, err := add(step.number); !errors.Is(err, step.err) || memo.Found != known {
			t.Error(err, memo.Found != known)
		}
	}
	r.Crash(r.shardOf("a"))
	r.Barrier(r.shardOf("a"))
	if _, err := add(3); err != nil || memo.Found == known {
		t.Errorf("after a reload: %v, the former session %t", err, memo.Found == known)
	}
	if got, err := r.counter("a").Get(t.Context()); got != 3 || err != nil {
		t.Errorf("%d, %v", got, err)
	}
	if err := r.shut("a", id); err != nil {
		t.Fatal(err)
	}
	if _, err := add(4); !errors.Is(err, failure.SessionExpired) {
		t.Errorf("closed: %v", err)
	}
}
