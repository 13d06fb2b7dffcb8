package workflow

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"math"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// Phase is the condition of a run. It is empty if the key has no run.
type Phase string

// The phases of a run. The last three are final.
const (
	Queued    Phase = "queued" // the run's job waits in a queue; see Queue.KindFor
	Running   Phase = "running"
	Blocked   Phase = "blocked" // the run needs other code or an operator; see Status.Problem
	Succeeded Phase = "succeeded"
	Failed    Phase = "failed"  // the function has returned an error, and all undo functions have run
	Stopped   Phase = "stopped" // the run was canceled or aborted
)

// Final reports whether a run in this phase has ended.
func (p Phase) Final() bool { return p == Succeeded || p == Failed || p == Stopped }

// Status describes a run.
type Status[A any] struct {
	Phase    Phase
	Since    time.Time       // when the phase began
	Progress json.RawMessage `json:",omitempty"`                  // see Run.Report
	Problem  string          `json:",omitempty" conceal:"always"` // why the run is blocked; names the operation
	Cancel   *Fault          `json:",omitempty"`                  // is set once the run has been canceled, even if it goes on
	Result   A               `json:",omitzero"`
	Fault    *Fault          `json:",omitempty"`

	Unread    int    `json:",omitempty"` // counts the values of signals that no wait has taken
	Lingering string `json:",omitempty"` // names an operation that was canceled, but has begun and must end first
	Queue     string `json:",omitempty"` // the queue whose job the run performs, as KIND/KEY
}

// Record describes one operation of a run. An operation outside all scopes and branches has its plain
// name. Type is step, call, sleep, signal, job or child. The type unread describes a value of a signal instead.
type Record struct {
	Name, Type string
	Seq        int             // is higher for operations that began later
	Target     string          `json:",omitempty"` // the grain of a call, a job or a child, as KIND/KEY
	Job        string          `json:",omitempty"` // the ID of a job in its queue
	Began      time.Time       `json:",omitzero"`
	Due        time.Time       `json:",omitzero"` // the end of a timer, or the timeout of a signal
	Ended      time.Time       `json:",omitzero"` // zero while the operation is pending
	Result     json.RawMessage `json:",omitempty"`
	Fault      *Fault          `json:",omitempty"`
}

// Workflow declares a kind whose grains are runs. Q is the request and A the result. The fields are
// ordinary methods, with the same names over HTTP. So they work with Call, Send, In, Allow and Watch.
//
// A call of Cancel, Abort, Erase or a signal waits for up to 2 s if a message may be about to start the run.
type Workflow[Q, A any] struct {
	// Start begins the run of a key. Repeating it with the same request has no effect while the run is
	// kept, so it needs no idempotency key. Another request is refused with Exists. See also IfEnded.
	Start grains.WriteMethod[Q, Phase]
	// Cancel takes a reason. Timers, signal waits, interruptible steps and everything that has not begun end
	// with Canceled, and so does each later operation outside undo functions. Children are canceled. Other
	// steps, calls and jobs that have begun run to their end, so that the function learns their results.
	Cancel grains.WriteMethod[string, Phase]
	// Abort ends the run at once, even if it is blocked. No undo function runs. Its jobs get no further attempt.
	Abort grains.WriteMethod[string, Phase]
	// Retry lets a blocked run try again now, and repeats its undo step if that has failed. For a failed
	// run, it repeats the steps, jobs and children that failed last, with the same Attempt.ID. It is refused with
	// Ended if the run has begun or canceled anything since, such as an undo step, or if a parent has the result.
	// It also starts the pending steps and calls again at once, as a restart of the node would.
	Retry grains.WriteMethod[struct{}, Phase]
	// Erase aborts the run, and purges it; see grains.Turn.Purge. Its children, and the runs that perform its jobs, are
	// canceled and then erased. A queued run, or one with more than 200 jobs and children, is purged after the reply.
	Erase  grains.WriteMethod[struct{}, struct{}]
	Status grains.ReadMethod[struct{}, Status[A]]
	// History returns up to 100 records whose names follow the given name. Only an empty page is the last.
	// Once the run has ended, its unread values follow the operations.
	History grains.ReadMethod[string, []Record]

	name  grains.Name
	types codecs[Q, A]
}

// New declares a workflow. A program that only starts and watches runs needs nothing else.
//
// Audience: generated code.
func New[Q, A any](kind grains.Name) Workflow[Q, A] {
	return Workflow[Q, A]{
		Start:   grains.Write[Q, Phase](kind, "Start").Refuses(Exists, TooLarge),
		Cancel:  grains.Write[string, Phase](kind, "Cancel").Refuses(NotFound).Waits(),
		Abort:   grains.Write[string, Phase](kind, "Abort").Refuses(NotFound).Waits(),
		Retry:   grains.Write[none, Phase](kind, "Retry").Refuses(NotFound, Ended),
		Erase:   grains.Write[none, none](kind, "Erase").Waits(),
		Status:  grains.Read[none, Status[A]](kind, "Status"),
		History: grains.Read[string, []Record](kind, "History"),
		name:    kind,
	}
}

// UpgradeRequest returns a copy of f that converts the requests of earlier types that runs have stored; see
// [grains.UpgradeValue]. It also changes the declaration of Start for all copies of f, so call it where f is
// declared, and keep the result.
func (f Workflow[Q, A]) UpgradeRequest(upgrades ...grains.ValueUpgrade[Q]) Workflow[Q, A] {
	f.Start = f.Start.UpgradeRequest(upgrades...)
	f.types.requests = f.types.requests.Upgrade(upgrades...)
	return f
}

// UpgradeReply returns a copy of f that converts the results of earlier types that runs and their parents have stored.
func (f Workflow[Q, A]) UpgradeReply(upgrades ...grains.ValueUpgrade[A]) Workflow[Q, A] {
	f.types.replies = f.types.replies.Upgrade(upgrades...)
	return f
}

// Wait waits for startTimeout for the message that starts a run. Signals, Cancel, Abort and Erase wait for
// callStartTimeout, which is below the usual deadlines of calls, so that the caller still gets the refusal.
const (
	startTimeout     = 5 * time.Second
	callStartTimeout = 2 * time.Second
)

// Wait returns the result or the error of a run once it has ended. It survives restarts. The message that starts the
// run may still be on its way, so Wait returns NotFound only if no run appears within 5 s, or before ctx is done.
// It gives the same time to a job that is about to replace or retry an ended run, if the caller may read its queue.
// In a test world, that time ends as soon as the world is idle.
func (f Workflow[Q, A]) Wait(ctx context.Context, to handles.Invoker, key string) (out A, err error) {
	found, unfinished := false, false
	s, err := f.await(ctx, to, key, func(p Phase) bool {
		found = found || p != ""
		unfinished = unfinished || !p.Final()
		return p == "" || p.Final()
	})
	if err == nil && !unfinished && s.Queue != "" {
		s, err = f.awaitQueue(ctx, to, key, s)
	}
	if err == nil && !found {
		s, err = f.awaitStart(ctx, to, key)
	}
	switch {
	case err != nil:
		return out, err
	case s.Phase == "":
		return out, NotFound.Refuse("%s/%s has no run", f.name, key)
	case !s.Phase.Final():
		return f.Wait(ctx, to, key)
	default:
		return s.Result, s.Fault.Err()
	}
}

// testWorld is a *grainstest.World.
type testWorld interface {
	SettleContext(ctx context.Context) error
}

// errWorldIdle ends the result of startWindow in a test world, where no message is then on its way.
var errWorldIdle = errors.New("the test world is idle")

// startWindow returns a context that ends once a message that starts a run should have arrived.
func startWindow(ctx context.Context, to handles.Invoker) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	world, ok := to.(testWorld)
	if !ok {
		return ctx, cancel
	}
	window, end := context.WithCancelCause(ctx)
	go func() {
		if world.SettleContext(window) == nil {
			end(errWorldIdle)
		}
	}()
	return window, cancel
}

// awaitStart returns the first status of the run that appears for a free key, or a zero status if none appears in time.
func (f Workflow[Q, A]) awaitStart(ctx context.Context, to handles.Invoker, key string) (Status[A], error) {
	window, cancel := startWindow(ctx, to)
	defer cancel()
	s, err := f.await(window, to, key, func(p Phase) bool { return p != "" })
	switch {
	case err == nil:
		return s, nil
	case errors.Is(context.Cause(window), errWorldIdle): // the watch may lag behind
		return f.Status.Call(ctx, to, key, none{})
	case errors.Is(err, failure.DeadlineExceeded), window.Err() != nil:
		return Status[A]{}, nil
	default:
		return s, err
	}
}

// awaitQueue returns the status that follows that of an ended run, if its queue has a job for the key. Otherwise, a
// Wait right after Add could return the result of the previous job.
func (f Workflow[Q, A]) awaitQueue(ctx context.Context, to handles.Invoker, key string, ended Status[A]) (Status[A], error) {
	kind, queue, _ := strings.Cut(ended.Queue, "/")
	pending := grains.Read[string, []PendingJob](grains.Name(kind), "Pending")
	window, cancel := startWindow(ctx, to)
	defer cancel()
	for delay := time.Millisecond; ; delay *= 2 {
		isLast := window.Err() != nil
		jobs, _ := pending.Call(window, to, queue, key) // the caller may have no right to the queue
		s, err := f.Status.Call(ctx, to, key, none{})
		if err == nil && s.Phase == "" { // the run has just expired
			return ended, nil
		}
		if err != nil || !s.Phase.Final() || len(jobs) == 0 || jobs[0].ID != key || isLast {
			return s, err
		}
		pause(window, delay)
	}
}

// pause returns after d, or once ctx is done.
func pause(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

// await returns the first status of a run whose phase is wanted.
func (f Workflow[Q, A]) await(ctx context.Context, to handles.Invoker, key string, wanted func(Phase) bool) (Status[A], error) {
	for s, err := range f.Status.Watch(ctx, to, key, none{}) {
		if err != nil || wanted(s.Phase) {
			return s, err
		}
	}
	return Status[A]{}, ctx.Err()
}

// List yields the keys of the runs in a phase, in the order in which they entered it.
func (f Workflow[Q, A]) List(ctx context.Context, to handles.Invoker, phase Phase) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for run, err := range runsIn(ctx, to, f.name, phase) {
			if !yield(run.Key, err) {
				return
			}
		}
	}
}

func runsIn(ctx context.Context, to handles.Invoker, kind grains.Name, p Phase) iter.Seq2[grains.Match[state, listing], error] {
	all := grains.Range[listing]{From: &listing{p, 0}, To: &listing{p, math.MaxInt64}}
	return byPhase(kind).Scan(ctx, to, all)
}

// Again returns an error with which the function begins again with another request. The run forgets its
// records and undo functions. It keeps its key, its parent and its unread signals.
func (f Workflow[Q, A]) Again(in Q) error { return &again{kind: f.name, request: in} }

type again struct {
	kind    grains.Name
	request any
}

func (a *again) Error() string { return "the run of " + string(a.kind) + " begins again" }

// Go starts a child run with the given key, which must be free. The operation's name is the child's kind.
func (f Workflow[Q, A]) Go(w *Run, key string, in Q) Future[A] {
	return delegate(w, typeChild, f.name, key, Job[Q]{Request: in}, f.types)
}

// Do is Go followed by Wait.
func (f Workflow[Q, A]) Do(w *Run, key string, in Q) (A, error) { return f.Go(w, key, in).Wait(w) }
