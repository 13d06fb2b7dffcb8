package health

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/text/shell"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	censusKept = 5 * time.Second
	maxBlocked = 10_000 // the most runs or queues of a kind that are counted
)

// Census counts the blocked runs of workflows, and finds the oldest, dead and failing jobs of queues. It reads only
// the ends of the indexes that package workflow declares, and only when it is asked. Its methods may be called concurrently.
type Census struct {
	APIs   []kind.API
	Index  handles.Invoker
	Now    func() time.Time // the time of grains
	Counts func() bool      // is true on one node of the cluster; the others report nothing

	mu       sync.Mutex // guards the fields below, which describe the latest count
	began    time.Time
	counting *sync.WaitGroup
	tallies  []*tally
	stop     context.CancelFunc // ends the count
	closed   bool
}

// tally is the result for one kind. If err is set, the value may be too low. The last fields describe the problem
// that exists if the value exceeds the limit of the condition.
type tally struct {
	kind, metric string
	value        int64
	err          error
	condition    *problem.Condition
	key, what    string
}

// current returns tallies that are at most censusKept old. They must not be modified.
func (c *Census) current(ctx context.Context) []*tally {
	if !c.Counts() {
		return nil
	}
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil
	}
	if time.Since(c.began) > censusKept {
		c.begin(context.WithoutCancel(ctx)) // other callers share the result
	}
	counting, tallies := c.counting, c.tallies
	c.mu.Unlock()
	counting.Wait()
	return tallies
}

// Close ends the latest count, and waits for it. The census then reports nothing.
func (c *Census) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.end()
}

// end requires the lock.
func (c *Census) end() {
	if c.counting != nil {
		c.stop()
		c.counting.Wait()
	}
}

// begin starts to count all kinds. It requires the lock.
func (c *Census) begin(ctx context.Context) {
	c.end()
	ctx, c.stop = context.WithCancel(ctx)
	c.began = time.Now()
	c.counting, c.tallies = new(sync.WaitGroup), nil
	counters := map[string][]func(context.Context, *tally){
		"workflow_phase": {c.countBlocked},
		"workflow_queue": {c.findOldest, c.countDead, c.countFailing},
	}
	for _, api := range c.APIs {
		for _, index := range api.Indexes {
			for _, count := range counters[index.Name] {
				t := &tally{kind: api.Name}
				c.tallies = append(c.tallies, t)
				c.counting.Go(func() { count(ctx, t) })
			}
		}
	}
}

// scan counts up to limit grains in a range of an index, and notes the key and the state of the first.
func (c *Census) scan(ctx context.Context, t *tally, in *quernv1.KeyServiceFindRequest, limit int64, first any) (n int64) {
	ctx, cancel := context.WithTimeout(ctx, activityTimeout/2)
	defer cancel()
	for g, err := range invoke.FindGrains(ctx, c.Index, in) {
		if n == 0 {
			t.key, err = g.GetKey(), cmp.Or(err, json.Unmarshal([]byte(g.GetState()), first))
		}
		t.err = err
		if err == nil {
			n++
		}
		if err != nil || n == limit {
			break
		}
	}
	return n
}

func (c *Census) countBlocked(ctx context.Context, t *tally) {
	var run struct {
		Problem    string
		UndoFailed bool
	}
	in := &quernv1.KeyServiceFindRequest{Kind: t.kind, Index: "workflow_phase", From: "blocked,0", To: "blocked,9000000000000000"}
	t.metric, t.value = "quern_workflow_blocked_runs", c.scan(ctx, t, in, maxBlocked, &run)
	t.what = fmt.Sprintf("%s/%s is blocked: %.300s", t.kind, t.key, run.Problem) + counted(t.value, "", "; at least %d runs of this kind are blocked")
	t.condition = problem.RunsBlocked
	if run.UndoFailed {
		t.condition = problem.UndoFailed
	}
}

func (c *Census) findOldest(ctx context.Context, t *tally) {
	var q struct {
		Oldest, Waiting, Running int64
		Paused                   bool
	}
	t.metric = "quern_queue_oldest_job_seconds"
	if c.scan(ctx, t, &quernv1.KeyServiceFindRequest{Kind: t.kind, Index: "workflow_queue", From: "1"}, 1, &q) > 0 {
		t.value = max(0, c.Now().Unix()-q.Oldest)
	}
	age := time.Duration(t.value) * time.Second
	t.what = fmt.Sprintf("a job of %s/%s has been due for %v, with %d waiting and %d running", t.kind, t.key, age, q.Waiting, q.Running)
	t.condition = problem.JobsWait
	if q.Paused {
		t.what += "; the queue is paused"
		t.condition = problem.QueuePaused
	}
}

func (c *Census) countDead(ctx context.Context, t *tally) {
	var q struct{ Dead int64 }
	in := &quernv1.KeyServiceFindRequest{Kind: t.kind, Index: "workflow_queue", From: "-1", To: "-1"}
	t.metric, t.value = "quern_queue_with_dead_jobs", c.scan(ctx, t, in, maxBlocked, &q)
	t.what = fmt.Sprintf("the queue %s/%s has %s", t.kind, t.key, counted(q.Dead, "a dead job", "%d dead jobs"))
	t.what += counted(t.value, "", "; at least %d queues of this kind have dead jobs")
	t.condition = problem.JobsDead
}

func (c *Census) countFailing(ctx context.Context, t *tally) {
	var q struct{ Failing string }
	in := &quernv1.KeyServiceFindRequest{Kind: t.kind, Index: "workflow_queue", From: "-2", To: "-2"}
	t.metric, t.value = "quern_queue_with_failing_jobs", c.scan(ctx, t, in, maxBlocked, &q)
	t.what = fmt.Sprintf("the job %q of %s/%s keeps failing", q.Failing, t.kind, t.key)
	t.what += counted(t.value, "", "; at least %d queues of this kind have such jobs")
	t.condition = problem.JobsFail
}

// Findings returns the problems of workflows and queues.
func (c *Census) Findings(ctx context.Context) []*quernv1.Finding {
	var found findings
	unknown := "" // the latest kind that has been reported as such
	for _, t := range c.current(ctx) {
		if float64(t.value) > t.condition.Limit {
			one := found.add(t.condition, "%s", t.what)
			one.Remedy += " " + shell.Arguments(t.kind, t.key)
			one.Kind, one.Key = t.kind, t.key
		}
		if t.err != nil && t.kind != unknown {
			unknown = t.kind
			found.add(problem.CountUnknown, "the blocked runs or waiting jobs of %s cannot be counted: %v", t.kind, t.err)
		}
	}
	return found
}

// WriteMetrics writes the metrics of workflows and queues. It leaves out a value of which nothing is known.
func (c *Census) WriteMetrics(w io.Writer) {
	unknown := "" // as in Findings
	for _, t := range c.current(context.Background()) {
		if t.err != nil && t.kind != unknown {
			unknown = t.kind
			fmt.Fprintf(w, "quern_kind_count_unknown{kind=%q} 1\n", t.kind)
		}
		if t.err == nil || t.value > 0 {
			fmt.Fprintf(w, "%s{kind=%q} %d\n", t.metric, t.kind, t.value)
		}
	}
}
