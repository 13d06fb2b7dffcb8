package workflow

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/quern-io/quern/grains"
)

// Part is an element of the declaration of a workflow's kind.
type Part struct{ bind func(*engine) }

// Keep sets how long a run is kept after it has ended. The default is 7 days, and the minimum is a second.
func Keep(d time.Duration) Part {
	return Part{bind: func(e *engine) { e.keep = max(d, time.Second) }}
}

// Timeout limits each run that begins from now on to d, over all its rounds; 0 means no limit. A run that takes longer
// is canceled, and so undone, and its fault is TimedOut. A failed run that is retried gets the whole time again. To limit
// one attempt of a step, as [grains.Timeout] does for a task, set the Timeout of its [Retries].
func Timeout(d time.Duration) Part {
	return Part{bind: func(e *engine) {
		e.timeout = d
		if d < 0 {
			e.invalid = errors.Join(e.invalid, fmt.Errorf("invalid timeout %v: must not be negative", d))
		}
	}}
}

// IfEnded says what Start and a parent do with the key of a run that has ended and is still kept. The default is
// Refuse. With Replace, they begin a new run even for the same request, so a repeated Start needs an idempotency key.
func IfEnded(choice IfTaken) Part {
	return Part{bind: func(e *engine) {
		e.replaces = choice == Replace
		if choice != Refuse && choice != Replace {
			e.invalid = errors.Join(e.invalid, fmt.Errorf("IfEnded takes Refuse or Replace, not %q", choice))
		}
	}}
}

// engine is a workflow with its code, and with its types erased. Only attempts and cache change after Kind has returned.
type engine struct {
	name         grains.Name
	kind         *grains.Kind
	code         func(w *Run, request json.RawMessage) outcome
	keep         time.Duration
	steps        map[string]boundStep
	signals      map[string]boundSignal
	timeout      time.Duration
	replaces     bool   // see IfEnded
	invalid      error  // of the parts
	instance     string // differs from that of every other engine, whose code may differ
	checkRequest func(json.RawMessage) error
	parts        []grains.Part[state]

	records  grains.Table[string, record]
	unread   grains.Table[signalKey, json.RawMessage]
	calls    grains.Task[taskRequest, ending]
	pending  grains.ReadMethod[string, bool] // for tasks; takes a path
	lingers  grains.ReadMethod[string, bool] // likewise
	confirms grains.ReadMethod[taskRequest, confirmedCall]

	attempts   attempts
	cache      cache
	cachedFrom int // the weight of the lightest execution that is parked
}

// Kind binds the workflow to its function. The parts list its steps and signals.
//
// If the function returns an error, the run cancels what it has started, waits for it, runs the undo
// functions, and fails. If the function panics, or does not match the run's records, the run is blocked.
// A blocked run starts nothing, keeps what arrives for it, and continues once a deployment has fixed it.
//
// Audience: generated code.
func (f Workflow[Q, A]) Kind(code func(w *Run, in Q) (A, error), parts ...Part) *grains.Kind {
	e := &engine{
		name:     f.name,
		code:     f.untyped(code),
		keep:     7 * 24 * time.Hour,
		steps:    make(map[string]boundStep),
		signals:  make(map[string]boundSignal),
		records:  grains.NewTable[string, record](f.name, "records"),
		unread:   grains.NewTable[signalKey, json.RawMessage](f.name, "signals"),
		pending:  grains.Read[string, bool](f.name, "workflow_pending"),
		lingers:  grains.Read[string, bool](f.name, "workflow_lingers"),
		confirms: grains.Read[taskRequest, confirmedCall](f.name, "workflow_confirm"),

		instance:     rand.Text()[:12],
		checkRequest: f.types.requests.Check,
	}
	e.attempts.rounds = make(map[string]*attemptCount)
	e.cache.entries, e.cachedFrom = make(map[uint64]cached), minCachedWeight
	e.calls = e.bindTask(callTask, attemptCall)
	for _, p := range parts {
		if p.bind == nil {
			e.parts = append(e.parts, grains.Part[state]{}) // the node reports it
			continue
		}
		p.bind(e)
	}
	e.parts = append(e.parts,
		onWrite(e, f.Start, f.start),
		onWrite(e, f.Cancel, onceStarted((*turn).cancel)),
		onWrite(e, f.Abort, onceStarted((*turn).abort)),
		onWrite(e, f.Retry, (*turn).retry),
		onWrite(e, f.Erase, onceStarted((*turn).erase)),
		grains.OnRead(f.Status, func(s *state, t *grains.View, _ none) (Status[A], error) {
			return f.status(s, t.Key(), e.unread.Len(t))
		}),
		grains.OnRead(f.History, e.history),
		grains.OnRead(pagesOf(f.name), e.page),
		grains.OnRead(e.pending, e.isPending).Internal(),
		grains.OnRead(e.lingers, e.isLingering).Internal(),
		grains.OnRead(e.confirms, e.evaluateCall).Internal(),
		grains.OnRead(grains.Read[string, record](f.name, "workflow_request").Refuses(NotFound), e.request),
		onCommand(e, method[assignment](f.name, beginMethod), (*turn).begin).Internal(),
		onCommand(e, method[string](f.name, withdrawMethod), (*turn).withdraw).Internal(),
		onCommand(e, method[jobCheck](f.name, checkMethod), (*turn).answerCheck).Internal(),
		onCommand(e, method[rawDone](f.name, doneMethod), (*turn).done).Internal(),
		onCommand(e, method[none](f.name, wakeMethod), (*turn).wake).Internal(),
		grains.OnNotice(method[reconcileRequest](f.name, reconcileMethod), func(s *state, t *grains.Turn, in reconcileRequest) (none, error) {
			e.turn(s, t).reconcile(in)
			return none{}, nil
		}),
		grains.OnAnyRefusal(func(s *state, t *grains.Turn, m grains.Refused[grains.EncodedCall]) error {
			return e.turn(s, t).refused(m)
		}),
		grains.OnIndex(byPhase(f.name), func(s *state) []listing { return []listing{{s.phase(), s.Since}} }),
		grains.StoresWith[state](requestValue, f.types.requests),
		grains.StoresWith[state](resultValue, f.types.replies))
	e.kind = grains.New(f.name, e.parts...).Keeps(e.records, e.unread).ListsBlocked(e.blocked).Invalid(e.invalid)
	register(e.kind, e)
	return e.kind
}

// untyped returns the workflow's function without its types.
func (f Workflow[Q, A]) untyped(code func(*Run, Q) (A, error)) func(*Run, json.RawMessage) outcome {
	return func(w *Run, request json.RawMessage) (o outcome) {
		x := w.branch.of
		in, err := decodeInput(f.types.requests, request, x.engine.kind, requestValue)
		if err != nil {
			x.block("the request of the run cannot be read: %v", err)
		}
		out, err := code(w, in)
		w.enter() // the function may have recovered from its suspension
		switch next, isAgain := errors.AsType[*again](err); {
		case isAgain:
			in, fits := next.request.(Q)
			if !fits || next.kind != f.name {
				x.block("the function has returned the Again of %s", next.kind)
			}
			o.next = f.types.requests.Wrap(encode(w, "the next round", in))
		case faultOf(err) != nil:
			o.fault = faultOf(err)
		default:
			o.result = f.types.replies.Wrap(encode(w, "the result", out))
		}
		if size := len(o.next) + len(o.result); size > maxValueBytes {
			return outcome{fault: faultOf(errLimit("the value that the function has returned", size))}
		}
		return o
	}
}

// onWrite binds a method to a function of a turn.
func onWrite[Q, A any](e *engine, m grains.WriteMethod[Q, A], handle func(*turn, Q) (A, error)) grains.Part[state] {
	return grains.OnWrite(m, func(s *state, t *grains.Turn, in Q) (A, error) { return handle(e.turn(s, t), in) })
}

// onCommand is onWrite for a method without a reply.
func onCommand[Q any](e *engine, m grains.WriteMethod[Q, none], handle func(*turn, Q) error) grains.Part[state] {
	return onWrite(e, m, func(r *turn, in Q) (none, error) { return none{}, handle(r, in) })
}

// onceStarted makes the calls of a handler wait while a new run could take the key, because they may have overtaken
// the message that starts it. They do not wait in a test world, whose time stands still during a call.
func onceStarted[Q, A any](handle func(*turn, Q) (A, error)) func(*turn, Q) (A, error) {
	return func(r *turn, in Q) (out A, err error) {
		if inWorld, _ := r.t.Testing(); !inWorld && r.expectsRun() {
			if err := r.t.Wait("start", callStartTimeout); err != nil {
				return out, err
			}
		}
		return handle(r, in)
	}
}

// bindTask binds the task that performs a step, or all calls.
func (e *engine) bindTask(name string, attempt attemptFunc) grains.Task[taskRequest, ending] {
	task := grains.NewTask[taskRequest, ending](e.name, name)
	if name == callTask { // the run has recorded the only write
		task = task.Unvarying()
	}
	run := func(t *grains.TaskTurn, q taskRequest) (ending, error) {
		if q.Strays != "" {
			return ending{}, cmp.Or(t.AwaitStrays(), e.attempts.wait(t, q.Strays))
		}
		round := q.ID[:roundLength]
		defer e.attempts.end(round, e.attempts.begin(round))
		if e.attempts.isLate(t) {
			return ending{}, t.Err()
		}
		if name == callTask {
			request, err := e.confirm(t, q)
			if err != nil {
				return ending{}, err
			}
			q.Request = request
		}
		if len(q.Children) > 0 {
			t.Context = context.WithValue(t.Context, pendingChildrenKey{}, &pendingChildren{e, q.Children})
		}
		t.Repeat(strings.Fields(q.Repeats)...)
		result, err := attempt(t, q.ID, t.Attempt(), q.Request)
		return result, e.reportLingering(t, q.Path, err)
	}
	ended := func(s *state, t *grains.Turn, result grains.Result[taskRequest, ending]) error {
		r, path := e.turn(s, t), result.Request.Path
		if result.Err != nil {
			result.Reply.Fault = faultOf(result.Err)
		} else if result.Request.Strays != "" {
			r.orphansEnded(result.Request.Strays)
		}
		if pending, ok := r.awaited(path, result.Name); ok {
			if result.Refused != "" {
				pending.Repeats += " " + result.Refused
			}
			r.finish(path, pending, result.Reply.Reply, result.Reply.Fault)
		}
		return nil
	}
	work := func(q taskRequest) string { return q.ID }
	e.parts = append(e.parts, grains.OnTask(task, run, ended), grains.Resumable(task, work, (*state).mayRepeat))
	return task
}
