package actors_test

import (
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// end is a completer that sends the error on a channel.
type end chan error

func (e end) Completed(_ uint64, err error) { e <- err }

func TestSubmitAnswersEachOnce(t *testing.T) {
	t.Parallel()
	p := probe{entered: make(chan struct{}), block: make(chan struct{})}
	r := newRig(t, newFaultStore(), withProbe(p), func(c *actors.Config) { c.QueueLimit = 2 })
	submit := func(kind, key string, deadline time.Time) end {
		done := make(end, 2)
		r.Submit(r.shardOf("a"), &actors.Operation{
			Kind: kind, Key: key, Method: "Add", Command: plus(1), Reply: &quernv1.CounterServiceAddResponse{},
		}, deadline, done)
		return done
	}
	for name, row := range map[string]struct {
		got  end
		want error
	}{
		"fine":         {submit("counter", "a", time.Time{}), nil},
		"in time":      {submit("counter", "a", time.Now().Add(time.Hour)), nil},
		"too late":     {submit("counter", "a", time.Unix(1, 0)), failure.DeadlineExceeded},
		"bad key":      {submit("counter", "", time.Time{}), failure.InvalidKey},
		"no such kind": {submit("nothing", "a", time.Time{}), failure.UnknownKind},
	} {
		if err := <-row.got; !errors.Is(err, row.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
	go func() { _, _ = r.probe(context.Background(), "a", "block", "") }()
	<-p.entered
	// The blocking call occupies one of the two slots in the queue if the shard was still busy when
	// it arrived. A call that finds no free slot is rejected immediately.
	var queued []end
	refused := submit("counter", "a", time.Time{})
	for ; len(refused) == 0 && len(queued) < 2; refused = submit("counter", "a", time.Time{}) {
		queued = append(queued, refused)
	}
	if len(refused) == 0 || len(queued) == 0 {
		t.Fatalf("%d are queued, and another one is not refused", len(queued))
	}
	if err := <-refused; !errors.Is(err, failure.Overloaded) {
		t.Errorf("full: %v", err)
	}
	close(p.block)
	for _, c := range queued {
		if err := <-c; err != nil {
			t.Errorf("queued: %v", err)
		}
	}
	if got, err := r.counter("a").Get(t.Context()); got != int64(2+len(queued)) || err != nil {
		t.Errorf("%d, %v; want 2 and %d", got, err, len(queued))
	}
	if err := r.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-submit("counter", "a", time.Time{}); !errors.Is(err, failure.Stopping) {
		t.Errorf("stopped: %v", err)
	}
}

// counted is a completer that counts completions and failures.
type counted struct {
	n, failed atomic.Int64
	first     error
}

func (c *counted) Completed(_ uint64, err error) {
	if err != nil {
		if c.failed.Add(1) == 1 {
			c.first = err
		}
	}
	c.n.Add(1)
}

func BenchmarkSubmit(b *testing.B) {
	for _, withSession := range []bool{false, true} {
		b.Run("session="+strconv.FormatBool(withSession), func(b *testing.B) {
			const keys = 1000
			r := newRig(b, newMemory())
			var done counted
			var replies [keys]quernv1.CounterServiceAddResponse
			ops := make([]actors.Operation, keys)
			sessions := make([]invoke.Session, r.shards)
			for i := range ops {
				key := "counter:" + strconv.Itoa(i)
				ops[i] = actors.Operation{Kind: "counter", Key: key, Method: "Add", Command: plus(1), Reply: &replies[i]}
				if in := &sessions[r.shardOf(key)]; withSession && in.ID == "" {
					in.ID = r.mustOpen(b, key)
				}
			}
			submit := func(i int) {
				op := &ops[i%keys]
				shard := r.shardOf(op.Key)
				in := &sessions[shard]
				in.Number++
				in.Settled = in.Number - min(in.Number, 64)
				op.Session = *in
				if !withSession {
					op.Session = invoke.Session{}
				}
				r.Submit(shard, op, time.Time{}, &done)
			}
			for i := range 20 * keys {
				submit(i)
				for i < keys && done.n.Load() <= int64(i) { // wait for the grain to be loaded
					runtime.Gosched()
				}
			}
			for done.n.Load() < 20*keys {
				runtime.Gosched()
			}
			done.n.Store(0)
			b.ReportAllocs()
			b.ResetTimer()
			for i := range b.N {
				submit(i)
			}
			for done.n.Load() < int64(b.N) {
				runtime.Gosched()
			}
			if n := done.failed.Load(); n > 0 {
				b.Errorf("%d failed, the first: %v", n, done.first)
			}
		})
	}
}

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

// TestMemoOfAnEarlierLife checks that the shard reuses the session that a invoke.Memo has cached,
// but not after the shard has reloaded or the session has been closed.
func TestMemoOfAnEarlierLife(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	id, memo := r.mustOpen(t, "a"), new(invoke.Memo)
	add := func(number uint64) (int64, error) {
		var reply quernv1.CounterServiceAddResponse
		done := make(end, 1)
		r.Submit(r.shardOf("a"), &actors.Operation{
			Kind: "counter", Key: "a", Method: "Add", Session: invoke.Session{ID: id, Number: number}, Memo: memo,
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
