package workflow_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/workflow"
)

// Each job writes once and replies once, wherever the power fails.
func TestQueueCrashPoints(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 1000)
	for commit := 1; commit <= 30; commit++ {
		r := newQueueRig(t, chores.Kind(workflow.Limits{Total: workflow.Limit{Running: 1}}, func(a *workflow.Attempt, request string) (string, error) {
			if _, err := tally.Call(a, a, "main", len(request)); err != nil || a.Attempt() > 1 {
				return "done", err
			}
			return "", io.ErrUnexpectedEOF
		}))
		r.CrashAt(commit)
		queueDo(r, assign, textJob{Request: "x", ID: "small", Tag: "t"})
		queueDo(r, assign, textJob{Request: large, ID: "large"})
		r.Advance(time.Hour)
		r.CrashAt(0)
		b := r.boss()
		if b.Total != 1001 || len(b.Heard) != 2 || !slices.Contains(b.Heard, textDone{ID: "small", Tag: "t", Reply: "done"}) {
			t.Fatalf("after a crash at commit %d: %+v", commit, b)
		}
		r.counts(0, 0, 0)
	}
}

func TestQueueRemembersWrites(t *testing.T) {
	t.Parallel()
	const threeDays = 72 * time.Hour
	var ids sync.Map
	limits := workflow.Limits{Retries: workflow.Retries{Attempts: 2, First: threeDays}}
	r := newQueueRig(t, chores.Kind(limits, func(a *workflow.Attempt, _ string) (string, error) {
		ids.Store(a.ID(), true)
		if _, err := tally.Call(a, a, "main", 1); err != nil || a.Attempt() == 4 {
			return "", err
		}
		if a.Attempt() == 3 {
			return "", unwanted
		}
		return "", io.ErrUnexpectedEOF
	}))
	r.add("a1")
	r.counts(1, 0, 0)
	for _, want := range []error{failure.HandlerFailed, unwanted} {
		r.Advance(3 * threeDays)
		if dead := queueRead(r, chores.Dead, ""); len(dead) != 1 || dead[0].Request != "a1" || !errors.Is(dead[0].Fault.Err(), want) {
			t.Fatalf("the dead jobs are %+v, want one with %v", dead, want)
		}
		queueDo(r, chores.Retry, "a1")
	}
	r.counts(0, 0, 0)
	distinct := 0
	for range ids.Range {
		distinct++
	}
	if total := r.boss().Total; total != 1 || distinct != 1 {
		t.Errorf("the job has written %d times, under %d IDs", total, distinct)
	}
}

func TestQueueBacksOff(t *testing.T) {
	t.Parallel()
	var latest atomic.Int64
	limits := workflow.Limits{Retries: workflow.Retries{Longest: 3 * time.Second}}
	r := newQueueRig(t, chores.Kind(limits, func(a *workflow.Attempt, _ string) (string, error) {
		latest.Store(int64(a.Attempt()))
		if a.Attempt() == 4 {
			return "", failure.New(failure.Overloaded, "not now").After(time.Minute)
		}
		return "", io.ErrUnexpectedEOF
	}))
	r.add("a1")
	for n, delay := range []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, time.Minute, 3 * time.Second} {
		least := delay / 2
		if delay == time.Minute {
			least = delay
		}
		const step = 100 * time.Millisecond
		waited := least - 2*step
		r.Advance(waited)
		before := latest.Load()
		for ; latest.Load() == before && waited < delay; waited += step {
			r.Advance(step)
		}
		if before != int64(n+1) || latest.Load() != before+1 {
			t.Fatalf("attempt %d has not followed after %v", n+2, delay)
		}
	}
}

func TestQueueWaitsForAnUnreadableRequest(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		var number atomic.Int64
		n.Deploy(chores.Kind(workflow.Limits{Retries: workflow.Retries{Attempts: 1}}, func(a *workflow.Attempt, _ string) (string, error) {
			number.Store(int64(a.Attempt()))
			return "", nil
		}))
		if _, err := n.Block(t.Context(), &quernv1.MaintenanceServiceBlockRequest{Kind: "Chores", Method: "workflow_request"}); err != nil {
			t.Fatal(err)
		}
		do(t, n, chores.Add, "main", textJob{Request: strings.Repeat("x", 1000)})
		n.Advance(40 * time.Second)
		jobs, err := chores.Pending.Call(t.Context(), n, "main", "")
		if err != nil || len(jobs) != 1 || jobs[0].Attempts != 0 || !strings.Contains(jobs[0].Fault.Message, "cannot read the request") {
			t.Fatalf("the jobs are %+v, %v", jobs, err)
		}
		if _, err := n.Unblock(t.Context(), &quernv1.MaintenanceServiceUnblockRequest{Kind: "Chores", Method: "workflow_request"}); err != nil {
			t.Fatal(err)
		}
		n.Advance(2 * time.Minute)
		if number.Load() != 1 {
			t.Errorf("the latest attempt is %d, want 1", number.Load())
		}
	})
}

func TestDeadJobSaysThatItsRequestIsUnreadable(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newNode, func(t *testing.T, n *realNode) {
		numbers := workflow.NewQueue[int, string]("Chores")
		n.Deploy(forWorkers(workflow.Limits{}))
		do(t, n, chores.Add, "main", textJob{Request: "text"})
		n.Config.AcceptTypes = true
		n.Deploy(numbers.Kind(workflow.Limits{}, nil))
		do(t, n, numbers.Take, "main", workflow.Take{})
		if dead, err := numbers.Dead.Call(t.Context(), n, "main", ""); err != nil || len(dead) != 1 || dead[0].Unreadable == "" {
			t.Errorf("the dead jobs are %+v, %v", dead, err)
		}
	})
}

// A queue can pass on any JSON.
func TestQueueTakesRawRequests(t *testing.T) {
	t.Parallel()
	raw := workflow.NewQueue[json.RawMessage, json.RawMessage]("Chores")
	r := newQueueRig(t, raw.Kind(workflow.Limits{}, func(_ *workflow.Attempt, request json.RawMessage) (json.RawMessage, error) {
		if len(request) > len("null") {
			return nil, unwanted
		}
		return request, nil
	}))
	for _, body := range []string{`{}`, `{"Request": null}`, `{"Request": {"a": [1, "<"]}}`} {
		request := httptest.NewRequest(http.MethodPost, "/Chores/Add?key=main", strings.NewReader(body))
		request.Header.Set("Content-Type", "application/json")
		response := httptest.NewRecorder()
		r.Web(raw.Add.Allow(func(_, _ string, _ workflow.Job[json.RawMessage]) bool { return true })).ServeHTTP(response, request)
		if response.Code != http.StatusOK {
			t.Errorf("%s: %s", body, response.Body)
		}
	}
	r.Settle()
	r.counts(0, 0, 1)
	if dead := queueRead(r, raw.Dead, ""); !strings.HasPrefix(string(dead[0].Request), `{"a":[1,`) {
		t.Errorf("the dead job has the request %s", dead[0].Request)
	}
}

// A job runs and replies on behalf of the user who has added it, whoever has let it start.
func TestQueueKeepsTheUser(t *testing.T) {
	t.Parallel()
	r := newQueueRig(t, chores.Kind(workflow.Limits{}, func(a *workflow.Attempt, _ string) (string, error) {
		return grains.UserFrom(a), nil
	}))
	queueDo(r, chores.Pause, true)
	for _, user := range []string{"ann", ""} {
		if _, err := assign.Call(grains.WithUser(t.Context(), user), r, "main", textJob{Tag: user}); err != nil {
			t.Fatal(err)
		}
	}
	queueDo(r, assign, textJob{ID: "dropped"})
	operator := grains.WithUser(t.Context(), "operator")
	_, dropErr := chores.Drop.Call(operator, r, "main", "dropped")
	_, pauseErr := chores.Pause.Call(operator, r, "main", false)
	r.Settle()
	b := r.boss()
	if dropErr != nil || pauseErr != nil || len(b.Heard) != 3 || !errors.Is(b.Heard[0].Fault.Err(), workflow.Canceled) {
		t.Fatal(dropErr, pauseErr, b)
	}
	for i, done := range b.Heard {
		if done.Reply != done.Tag || b.Users[i] != done.Tag {
			t.Errorf("the job of %q has run as %q, and replied as %q", done.Tag, done.Reply, b.Users[i])
		}
	}
}

// A queue stays within the limits on a grain's tasks, and accepts further jobs meanwhile.
func TestQueueBoundsItsTasks(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		jobs, request, meta int
		least, most         int
	}{
		"many":           {jobs: 510, least: 500, most: 500},
		"large requests": {jobs: 6, request: 250 << 10, least: 6, most: 6},
		"large metadata": {jobs: 140, meta: 8000, least: 80, most: 120},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var running atomic.Int64
				open := make(chan struct{})
				r := newQueueRig(t, chores.Kind(workflow.Limits{}, func(_ *workflow.Attempt, request string) (string, error) {
					running.Add(1)
					<-open
					if len(request) != c.request {
						return "", unwanted
					}
					return "", nil
				}))
				ctx := grains.WithMeta(t.Context(), "m", strings.Repeat("x", c.meta))
				for range c.jobs {
					if _, err := chores.Add.Call(ctx, r, "main", textJob{Request: strings.Repeat("x", c.request)}); err != nil {
						t.Error(err)
						break
					}
				}
				synctest.Wait()
				if n := int(running.Load()); n < c.least || n > c.most {
					t.Errorf("%d attempts are running, want %d to %d", n, c.least, c.most)
				}
				close(open)
				r.Settle()
				r.counts(0, 0, 0)
			})
		})
	}
}

func TestQueueEndsAttemptsThatHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ended atomic.Int64
		limits := workflow.Limits{Total: workflow.Limit{Running: 1}, Retries: workflow.Retries{Attempts: 1, Timeout: time.Hour}}
		r := newQueueRig(t, chores.Kind(limits, func(a *workflow.Attempt, _ string) (string, error) {
			<-a.Done()
			ended.Add(1)
			return "", a.Err()
		}))
		r.add("a1", "a2")
		r.counts(1, 1, 0)
		queueRefuses(r, chores.Drop, "a1", workflow.NotFound, "dead or waiting")
		queueDo(r, chores.Interrupt, "a1")
		r.counts(0, 1, 1)
		if ended.Load() != 1 {
			t.Error("the interrupted attempt goes on")
		}
		r.Advance(2 * time.Hour)
		var reasons []string
		for _, j := range queueRead(r, chores.Dead, "") {
			reasons = append(reasons, j.Fault.Reason)
		}
		if got := fmt.Sprint(reasons); got != "[CANCELED DEADLINE_EXCEEDED]" {
			t.Errorf("the jobs have died of %s", got)
		}
	})
}
