package bench

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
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
	for via, writes := range map[*handles.Method]bool{invoke.GrainRead: false, invoke.GrainWrite: true} {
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
		if r != nil || !errors.Is(err, reason) || m.via[invoke.GrainWrite] != 1 {
			t.Errorf("%v: got %v after %d calls", reason, err, m.via[invoke.GrainWrite])
		}
	}
}

// shop is a target whose method Pay is a write that takes 10 ms, and fails every fifth time. Other methods are reads.
type shop struct {
	*fake
	ids []string
}

func (s *shop) Invoke(_ context.Context, op *handles.Operation) error {
	switch q, _ := grainMessages(op); {
	case q.GetIdempotencyKey() != op.IdempotencyKey || op.Method.Write != (op.IdempotencyKey != ""):
		return errors.New("wrong idempotency key")
	case q.GetMethod() != "Pay":
		return nil
	case !op.Method.Write:
		return failure.New(failure.InvalidField, "not a read")
	}
	s.ids = append(s.ids, op.IdempotencyKey)
	timerOnly(10*time.Millisecond, nil)
	if len(s.ids)%5 == 0 {
		return failure.New(failure.HandlerFailed, "a bug")
	}
	return nil
}

func TestEachCallOfAMixHasItsOwnFiguresAndLimits(t *testing.T) {
	s := new(shop)
	r := runTargetInSynctest(t, s, time.Millisecond, Config{
		Calls: []Call{{Method: "Cart/Pay"}, {Method: "Cart/Get", Weight: 199}}, IdempotencyKeys: true, Concurrency: 1, Seed: 1,
		Warmup: time.Second, Limits: Limits{P99: 5 * time.Millisecond, ErrorPercent: new(1.0)},
	})
	pay, get := r.Calls[0], r.Calls[1]
	if n := pay.Ops + pay.Errors; n < 30 || n > 70 || pay.Ops+get.Ops != r.Ops || pay.Errors != r.Errors || r.Unknown != 0 {
		t.Errorf("the counts are %+v", r)
	}
	if pay.LatencyUS.P50 != 11_000 || get.LatencyUS.Max != 1000 || r.LatencyUS.P99 > 1001 {
		t.Errorf("the latencies are %+v", r)
	}
	if len(r.Exceeded) != 2 || !strings.HasSuffix(r.Exceeded[0], "failed, limit 1 %") || r.Exceeded[1] != "Cart/Pay: p99 11.0 ms, limit 5.00 ms" {
		t.Errorf("the exceeded limits are %q", r.Exceeded)
	}
	if distinct := slices.Compact(slices.Sorted(slices.Values(s.ids))); len(distinct) != len(s.ids) {
		t.Errorf("%d writes had %d idempotency keys", len(s.ids), len(distinct))
	}
}

func TestAStallAtTheEndCountsForTheCallsThatWereNeverSent(t *testing.T) {
	m := newMethod(false, func(_, request string) error {
		if request == "603" {
			timerOnly(5*time.Second, nil)
		}
		return nil
	})
	r := runTargetInSynctest(t, m, 0, Config{Calls: []Call{{"Cart/Get", "{{seq}}", 3}, {"Cart/Size", "{{seq}}", 1}}, Rate: 100, Concurrency: 1, Seed: 1})
	for _, l := range []Latency{r.LatencyUS, r.Calls[0].LatencyUS, r.Calls[1].LatencyUS} {
		if l.P50 != 0 || l.P90 < 3.8e6 || l.P90 > 4.2e6 {
			t.Errorf("got %+v, want a p90 of 4 s", l)
		}
	}
	if r.Histogram.TotalCount() != 1000 || len(r.Notes) > 0 {
		t.Errorf("%d calls were timed, and the notes are %q", r.Histogram.TotalCount(), r.Notes)
	}
}
