package workflow

import (
	"encoding/json"
	"log/slog"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/quern-io/quern/grains"
)

// wakeMethod receives the reminder that a run sets for itself. It evaluates the run, or deletes it if it has
// ended. The method's name is also the reminder's.
const wakeMethod = "workflow_wake"

// deadlineName is the name of a second reminder for that method; see Timeout.
const deadlineName = "workflow_deadline"

const (
	blockedDelay = time.Minute            // between the evaluations of a blocked run
	backlogDelay = 100 * time.Millisecond // for which the results of steps are collected before a replay

	// maxTurnBytes bounds what a turn stores and sends for an evaluation. With one more operation of the largest
	// size, that stays below grains.MaxSentBytes. rowBytes is what a record adds to its names and its request.
	maxTurnBytes = 700 << 10
	rowBytes     = 100
)

// turn is a turn of a run.
type turn struct {
	*engine
	*state

	t       *grains.Turn
	spent   int  // toward maxTurnBytes
	retried bool // an operator has called Retry
}

func (e *engine) turn(s *state, t *grains.Turn) *turn {
	if s.ID != "" {
		s.Queued = nil // a run that version 0.5.0 has begun still has the field
	}
	return &turn{engine: e, state: s, t: t}
}

func (r *turn) now() int64 { return r.t.Now().UnixMilli() }

func (r *turn) enter(p Phase) {
	if r.Phase != p {
		r.Phase, r.Since = p, r.now()
	}
}

func (r *turn) wakeAfter(d time.Duration) {
	method[none](r.name, wakeMethod).Send(r.t, r.t.Key(), none{}, grains.Named(wakeMethod), grains.After(d))
}

// startClock gives the run its deadline, if the workflow has a timeout.
func (r *turn) startClock() {
	r.Deadline = 0
	if r.timeout > 0 {
		r.Deadline = timer{delay: r.timeout}.due(r.t.Now())
		r.wakeAtDeadline()
	}
}

func (r *turn) wakeAtDeadline() {
	method[none](r.name, wakeMethod).Send(r.t, r.t.Key(), none{}, grains.Named(deadlineName), grains.At(timeOf(r.Deadline)))
}

// takeCached returns the execution that belongs to the state, or nil. A turn that changes a record must call it.
func (r *turn) takeCached() *execution {
	ticket, signaled := r.Cached, r.Signaled
	r.Cached, r.Signaled = 0, ""
	if signaled == "" {
		return r.cache.take(ticket)
	}
	ended, _ := r.records.Get(r.t, signaled)
	x := r.cache.take(ticket)
	if x != nil {
		x.deliver(signaled, ended)
	}
	return x
}

// awaited returns the record of an operation, and reports whether the run awaits a result with the given ID for it.
func (r *turn) awaited(path, id string) (record, bool) {
	if !r.isUnfinished() || id != r.idOf(path) {
		return record{}, false
	}
	pending, _ := r.records.Get(r.t, path)
	return pending, pending.inFlight()
}

// finish records the result of an operation, and lets the run continue.
func (r *turn) finish(path string, op record, result json.RawMessage, f *Fault) {
	if len(result) > maxValueBytes {
		f = faultOf(errLimit("the result of "+path, len(result)))
	}
	if f != nil {
		result = nil
	}
	r.Seq++
	op.finish(r.Seq, r.now(), result, f)
	r.put(path, op)
	r.Need--
	if op.Type == typeSignal && r.Cached != 0 && r.Signaled == "" {
		// The turn of a call is undone if the grain's inbox is not in memory, which would waste the ticket.
		r.Signaled = path
		r.wakeAfter(0)
		return
	}
	x := r.takeCached()
	if x != nil {
		x.deliver(path, op)
	}
	switch {
	case r.Need <= 0, path == r.Lingering:
		r.advance(x)
	case x != nil:
		defer r.release(x)
		r.launch(x)
	case r.Backlog:
		r.wakeAfter(backlogDelay)
	}
}

// amend changes the record of a pending operation, and lets the run be replayed after d.
func (r *turn) amend(path string, op record, d time.Duration) {
	r.put(path, op)
	r.takeCached().discard()
	r.wakeAfter(d)
}

// put stores a record, and keeps the waits for signals in step with it.
func (r *turn) put(path string, op record) {
	r.records.Put(r.t, path, op)
	r.spent += len(r.name) + len(r.t.Key()) + len(path) + len(op.Key) + rowBytes
	name := string(op.Kind)
	switch {
	case op.Type != typeSignal:
	case op.End == 0 && r.Waits == nil:
		r.Waits = map[string]string{name: path}
	case op.End == 0:
		r.Waits[name] = path
	case r.Waits[name] == path:
		delete(r.Waits, name)
	}
}

// advance evaluates the run, and carries out the decisions. It replays the run if x is nil.
func (r *turn) advance(x *execution) {
	if r.Deadline != 0 && r.Deadline <= r.now() && r.Cancel == nil {
		r.Cancel = faultOf(TimedOut.Refuse("the run has not ended within its timeout"))
		x.discard()
		x = nil
	}
	if x == nil {
		x = r.replay()
	} else {
		x.hasValues = r.hasValues()
		x.evaluate(r.now(), r.Seq)
	}
	defer r.release(x)
	r.Need, r.Backlog = 0, false
	r.Lingering = ""
	if x.problem != "" {
		r.block(x)
		return
	}
	r.enter(Running)
	r.Problem, r.UndoFailed = "", false
	if x.progress != nil {
		r.Progress = x.progress
	}
	switch {
	case !r.store(x):
		r.wakeAfter(0)
	case r.awaitOrphans(x):
	case x.hasEnded():
		r.conclude(x)
	default:
		r.Need, r.Lingering = x.need, x.lingeringPath()
		r.Restart = false
		r.launch(x)
	}
}

// replay evaluates the run from the top.
func (r *turn) replay() *execution {
	records := make(map[string]record, r.records.Len(r.t))
	maps.Insert(records, r.records.All(r.t))
	var before map[string]record
	inWorld, _ := r.t.Testing()
	if inWorld {
		before = maps.Clone(records)
	}
	of := runInfo{key: r.t.Key(), round: r.Round, canceled: r.Cancel != nil, restart: r.Restart, retried: r.retried}
	of.program, of.unread = r.t.Kinds(), r.unreadNames(&r.t.View)
	of.held, of.hasValues = r.Held, r.hasValues()
	of.strict = r.Strict
	if r.retried {
		of.accepted = r.Problem
	}
	x := r.newExecution(of, records)
	if !inWorld && len(records)*operationWeight+x.results >= r.cachedFrom {
		x.mode, x.inFlight = parking, make(map[string]*operation)
	}
	x.evaluate(r.now(), r.Seq)
	if inWorld && x.forked {
		x.evaluateReversed(before)
	}
	return x
}

// release ends an execution, unless the turn has put it into the cache. It also runs if the turn is unwound.
func (r *turn) release(x *execution) {
	if r.Cached == 0 {
		x.discard()
	}
}

func (r *turn) block(x *execution) {
	problem := clip(x.problem)
	if problem != r.Problem {
		r.t.Log().Error("a run is blocked", slog.String("problem", problem), slog.String("stack", string(x.stack)))
	}
	r.enter(Blocked)
	r.Problem, r.UndoFailed = problem, x.undoFailed
	r.Need = math.MaxInt32 // results do not help, so only the reminder evaluates the run
	r.wakeAfter(blockedDelay)
}

// store stores the decisions of an evaluation, and reports whether the turn had room for all. If not, the next
// evaluation makes the remaining decisions again.
func (r *turn) store(x *execution) bool {
	r.Seq = x.seq
	r.Held = slices.DeleteFunc(r.Held, func(path string) bool { return slices.Contains(x.read, path) })
	for _, c := range x.changes {
		if r.spent > maxTurnBytes {
			return false
		}
		r.put(c.Path, c.Record)
		switch {
		case c.unread != nil:
			r.putBack(c.Path, &c.Record, c.unread)
		case c.stop && c.Record.End != 0:
			r.stop(c.Path, &c.Record, abandonMethod, grains.After(0))
		case c.stop:
			r.stop(c.Path, &c.Record, withdrawMethod, grains.After(0))
		}
	}
	return true
}

// stop cancels the task or the reminder of an operation, withdraws its child, or calls the given method of its queue.
func (r *turn) stop(path string, op *record, ofQueue string, options ...grains.SendOption) {
	options = append(options, grains.OnBehalfOf(r.Requester))
	switch id := r.idOf(path); op.Type {
	case typeJob:
		method[string](op.Kind, ofQueue).Send(r.t, op.Key, id, options...)
	case typeChild:
		method[string](op.Kind, withdrawMethod).Send(r.t, op.Key, id, options...)
	default:
		r.t.Cancel(id)
		r.Interrupted = r.Interrupted || op.isTask()
	}
}

// conclude acts on what the function has returned.
func (r *turn) conclude(x *execution) {
	switch o := x.outcome; {
	case r.Cancel != nil && (o.next != nil || (o.fault != nil && o.fault.Refusal == string(Canceled))):
		r.end(Stopped, nil, r.Cancel)
	case o.next != nil:
		r.records.Clear(r.t)
		r.records.Put(r.t, requestPath, record{Type: markRequest, Began: r.now(), Result: o.next, Former: r.formerAfter(x)})
		r.Round++
		r.Held = nil
		if !r.hasValues() {
			r.Signals, r.Placed = 0, 0
		}
		r.Seq = int(r.Signals) // the unread values precede the round's operations
		r.wakeAfter(0)         // in another turn, so that rounds without operations cannot keep the shard busy
	case o.fault != nil:
		r.end(Failed, nil, o.fault)
	default:
		r.end(Succeeded, o.result, nil)
	}
}

func (r *turn) end(p Phase, result json.RawMessage, f *Fault) {
	r.enter(p)
	r.Result, r.Fault = result, f
	r.Problem, r.UndoFailed = "", false
	r.Lingering = ""
	r.sendResult()
	if r.Erasing {
		r.wakeAfter(0)
	} else {
		r.wakeAfter(r.keep)
	}
	if names := r.unreadNames(&r.t.View); names != nil {
		r.t.Log().Warn("a run has ended with unread signals", slog.Any("signals", names))
	}
	if r.Deadline != 0 {
		r.t.Cancel(deadlineName)
	}
	if r.Survey != 0 {
		r.Survey = 0
		r.t.Cancel(reconcileMethod)
	}
}

// sendResult tells the parent how the run has ended, if it has.
func (r *turn) sendResult() {
	if r.Parent != nil && r.Phase.Final() {
		done := rawDone{Reply: r.Result, Fault: r.Fault, Ran: r.Fault != nil && r.ID != ""}
		r.Parent.send(r.t, done, grains.OnBehalfOf(r.Requester))
	}
}
