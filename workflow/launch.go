package workflow

import (
	"strconv"
	"time"

	"github.com/quern-io/quern/grains"
)

// The steps and calls in flight stay well below the limits on the pending messages of a grain.
const (
	maxTasks     = 256
	maxTaskBytes = 512 << 10
)

// launch starts the unsent operations for which there is room, and puts the execution into the cache if that
// is worthwhile. The other operations have no record, so a replay finds them again.
func (r *turn) launch(x *execution) {
	for len(x.backlog) > 0 && r.spent <= maxTurnBytes && r.tryLaunch(x, x.backlog[0]) {
		x.backlog = x.backlog[1:]
	}
	for len(x.unsent) > 0 && r.spent <= maxTurnBytes {
		op := x.unsent[0]
		x.unsent = x.unsent[1:]
		if (op.isTask() && len(x.backlog) > 0) || !r.tryLaunch(x, op) {
			x.backlog = append(x.backlog, op)
		}
	}
	r.Backlog = len(x.backlog) > 0
	if r.Backlog {
		r.Need = min(r.Need, x.tasks/2)
	}
	if x.stale || r.spent > maxTurnBytes {
		r.wakeAfter(0)
	}
	if x.mode == parking && !x.isDormant(r.now()) {
		r.Cached = r.cache.put(r.t, x)
	}
}

// tryLaunch starts an operation, unless it has ended. It returns false if too many steps and calls are in flight.
func (r *turn) tryLaunch(x *execution, op *operation) bool {
	o := op.order
	if o == nil || op.End != 0 {
		return true
	}
	size := len(op.path) + len(o.job.Request) + len(o.job.Group) + len(r.Requester.User) + rowBytes
	for name, value := range r.Requester.Meta {
		size += len(name) + len(value)
	}
	if op.inFlight() { // it starts again
		x.untrack(op)
	} else if op.isTask() && x.tasks > 0 && (x.tasks >= maxTasks || x.taskBytes+size > maxTaskBytes) {
		return false
	}
	r.spent += size
	x.weight -= len(o.job.Request)
	op.order, op.Unsent = nil, false
	op.Began = r.now()
	if op.Start == 0 {
		r.Seq++
		op.Start = r.Seq
	}
	switch {
	case op.isTask():
		op.Bytes = size
		r.startTask(op, o)
	case op.isDelegated():
		// Scheduled messages have a far higher limit than others, and keep their order too.
		o.job.ID, o.job.Tag = r.idOf(op.path), op.path
		method[assignment](op.Kind, beginMethod).Send(r.t, op.Key, assignment{rawJob: o.job, Try: op.Try}, grains.After(0), grains.OnBehalfOf(r.Requester))
		r.surveyAfter(nextInquiry(0))
	case op.Type == typeSignal && r.takeUnread(x, op):
		x.stale = true
	case op.Type == typeSleep || o.delay != 0:
		op.Due = r.t.Now().Add(max(0, o.delay)).Add(time.Millisecond - 1).UnixMilli()
		r.setTimer(op.path, &op.record)
	}
	r.put(op.path, op.record)
	if op.inFlight() {
		x.track(op)
	}
	return true
}

func (r *turn) startTask(op *operation, o *order) {
	id := r.idOf(op.path)
	options := []grains.SendOption{grains.Named(id), grains.OnBehalfOf(r.Requester)}
	if op.Type == typeCall { // otherwise a retry would get a replay of the refusal
		id += strconv.Itoa(op.Try)
	}
	o.task.With(o.retries).Start(r.t, taskRequest{ID: id, Path: op.path, Request: o.job.Request}, options...)
}

// takeUnread ends a wait with the oldest unread value of its signal, and reports whether there is one.
func (r *turn) takeUnread(x *execution, op *operation) bool {
	if r.Signals == 0 {
		return false
	}
	key, value, ok := firstEntry(r.unread.From(r.t, signalKey{Name: string(op.Kind)}))
	if !ok || key.Name != string(op.Kind) {
		return false
	}
	r.unread.Delete(r.t, key)
	r.Seq++
	op.finish(r.Seq, r.now(), value, nil)
	r.spent += len(value)
	x.results += len(value)
	return true
}

// setTimer sets the reminder that ends a sleep, or a wait for a signal, when it is due.
func (r *turn) setTimer(path string, op *record) {
	var f *Fault
	if op.Type == typeSignal {
		f = faultOf(TimedOut)
	}
	self := address{Kind: r.name, Key: r.t.Key(), Method: doneMethod, ID: r.idOf(path), Tag: path}
	self.send(r.t, nil, f, grains.Named(self.ID), grains.At(timeOf(op.Due)))
}
