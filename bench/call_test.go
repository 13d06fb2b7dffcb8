package bench

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// method is a target that stands for a user's method. It records the calls that reach the handler.
type method struct {
	writes bool
	handle func(key, request string) error

	mu       sync.Mutex
	requests map[string]int
	via      map[*handles.Method]int
}

func newMethod(writes bool, handle func(key, request string) error) *method {
	return &method{writes: writes, handle: handle, requests: map[string]int{}, via: map[*handles.Method]int{}}
}

func (m *method) Invoke(_ context.Context, op *handles.Operation) error {
	if m.writes && !op.Method.Write {
		return failure.New(failure.InvalidField, "not a read")
	}
	q, _ := grainMessages(op)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.requests[string(q.GetRequest())]++
	m.via[op.Method]++
	return m.handle(q.GetKey(), string(q.GetRequest()))
}

func (m *method) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	for _, op := range ops {
		op.Err = m.Invoke(ctx, op)
	}
}

func TestEachCallHasItsOwnRequest(t *testing.T) {
	for via, writes := range map[*handles.Method]bool{handles.GrainRead: false, handles.GrainWrite: true} {
		m := newMethod(writes, func(key, request string) error {
			if !strings.HasPrefix(request, `["`+key+`",`) {
				t.Errorf("the request for %s is %s", key, request)
			}
			return nil
		})
		r := runTargetInSynctest(t, m, time.Millisecond, Config{
			Call: "Cart/Add", Request: `["{{key}}",{{seq}}]`, Keys: 1, Concurrency: 3, Pipeline: 4, Duration: 10 * time.Millisecond,
		})
		// One more call precedes the load.
		if r.Ops != 120 || len(m.requests) != 121 || m.via[via] != 121 {
			t.Errorf("%s: %d operations, %d distinct requests and %d calls of that sort, want 120, 121 and 121", via.Name, r.Ops, len(m.requests), m.via[via])
		}
		if left := strings.Contains(strings.Join(r.Notes, ""), "not removed"); left != writes || strings.Contains(r.Verdict(), "lost 0") {
			t.Errorf("%s: notes %q, verdict %q", via.Name, r.Notes, r.Verdict())
		}
	}
}

func TestRefusalsAreTimedAndReported(t *testing.T) {
	m := newMethod(true, func(string, string) error { return failure.Refusal("SOLD_OUT").Refuse("none left") })
	r := runTargetInSynctest(t, m, time.Millisecond, Config{Call: "Cart/Add", Concurrency: 1, Warmup: 5 * time.Millisecond, Duration: 10 * time.Millisecond})
	if r.Ops != 10 || r.Refused != 10 || r.Errors != 0 || r.Histogram.TotalCount() != 10 || !strings.Contains(r.Notes[0], "refused 10 of 10 calls") || !strings.Contains(r.Notes[0], "SOLD_OUT") {
		t.Errorf("%+v", r)
	}
}

func TestAFailedFirstCallPreventsTheLoad(t *testing.T) {
	for _, reason := range []failure.Reason{failure.UnknownMethod, failure.InvalidField, failure.HandlerFailed} {
		m := newMethod(true, func(string, string) error { return failure.New(reason, "no") })
		r, err := Run(t.Context(), Config{Target: m, Call: "Cart/Add", Duration: time.Millisecond})
		if r != nil || !errors.Is(err, reason) || m.via[handles.GrainWrite] != 1 {
			t.Errorf("%v: got %v after %d calls", reason, err, m.via[handles.GrainWrite])
		}
	}
}
