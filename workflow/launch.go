package workflow

import (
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
		r.Cached = r.cache.put(r.t.Lifetime(), x)
	}
}

// tryLaunch starts an operation, unless it has ended. It returns false if too many steps and calls are in flight.
func (r *turn) tryLaunch(x *execution, op *operation) bool {
	o := op.order
	if o == nil {
		return true
	}
	size := len(op.path) + len(o.job.Request) + len(o.job.Group) + len(r.Requester.User) + rowBytes
	for name, value := range r.Requester.Meta {
		size += len(name) + len(value)
	}
	if op.isTask() && x.tasks > 0 && (x.tasks >= maxTasks || x.taskBytes+size > maxTaskBytes) {
		return false
	}
	r.spent += size
	x.weight -= len(o.job.Request)
	op.order, op.Unsent = nil, false
	if op.Start == 0 {
		r.Seq++
		op.Start, op.Began = r.Seq, r.now()
	}
	switch {
	case op.isTask():
		op.Bytes = size
		r.startTask(op.path, o)
	case op.isDelegated():
		// Scheduled messages have a far higher limit than others, and keep their order too.
		o.job.ID, o.job.Tag = r.idOf(op.path), op.path
		method[rawJob](op.Kind, beginMethod).Send(r.t, op.Key, o.job, grains.After(0), grains.OnBehalfOf(r.Requester))
	case op.Type == typeSleep:
		r.setTimer(op, o, nil)
	default:
		r.startWait(x, op, o)
	}
	r.put(op.path, op.record)
	if op.inFlight() {
		x.track(op)
	}
	return true
}

func (r *turn) startTask(path string, o *order) {
	id := r.idOf(path)
	options := []grains.SendOption{grains.Named(id), grains.OnBehalfOf(r.Requester)}
	if o.retries != (Retries{}) {
		retries, _ := o.retries.withDefaults() // Step.Go has checked them
		options = append(options, grains.Timeout(retries.Timeout), grains.Backoff(retries.First, retries.Longest))
	}
	if o.retries.Attempts > 0 {
		options = append(options, grains.Attempts(o.retries.Attempts))
	}
	o.task.Start(r.t, taskRequest{Round: r.round(), ID: id, Path: path, Request: o.job.Request}, options...)
}

// startWait ends a wait with an unread value of its signal, or else sets its timeout.
func (r *turn) startWait(x *execution, op *operation, o *order) {
	value, arrived := r.takeSignal(string(op.Kind))
	if arrived {
		r.Seq++
		op.finish(r.Seq, r.now(), value, nil)
		r.spent += len(value)
		x.results += len(value)
		x.stale = true
	} else if o.delay != 0 {
		r.setTimer(op, o, &Fault{Refusal: string(TimedOut)})
	}
}

// setTimer sets the reminder that ends an operation with the given fault, which may be nil.
func (r *turn) setTimer(op *operation, o *order, f *Fault) {
	id, due := r.idOf(op.path), r.t.Now().Add(max(0, o.delay))
	op.Due = due.UnixMilli()
	self := address{Kind: r.name, Key: r.t.Key(), Method: doneMethod, ID: id, Tag: op.path}
	self.send(r.t, nil, f, grains.Named(id), grains.At(due))
}
