package workflow

import (
	"encoding/json"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/keyspace"
)

// operation is an operation or a branch that the function has reached.
type operation struct {
	record

	path   string
	order  *order  // nil unless the record is unsent
	branch *branch // nil for an operation; the record is then the mark of the branch's end
	// interruptible is true for a step that a cancellation ends at once.
	interruptible bool
}

func (op *operation) hasEnded() bool {
	if op.branch != nil {
		op.branch.parent.flush()
	}
	return op.End != 0
}

// order is what the function asks of an operation.
type order struct {
	record // with the fields Type, Hash, Kind and Key

	// prepare fills in the job, or blocks the run. It is called only if the operation is pending, and may be nil.
	prepare func(unsent bool)
	job     rawJob
	task    grains.Task[taskRequest, ending]
	retries Retries       // with defaults
	delay   time.Duration // of a timer or a timeout

	interruptible, anyRequest bool
}

// begin returns the operation with the given name. It is new, unless the run has a record of it.
func (w *Run) begin(name string, o *order) *operation {
	path := w.path(name)
	b, x := w.branch, w.branch.of
	x.claim(path)
	x.count()
	r, recorded := x.reach(path)
	switch {
	case recorded && r.Type != o.Type:
		x.block("%s was recorded as a %s, but is now a %s", path, r.Type, o.Type)
	case !recorded || r.Unsent:
		o.Start, o.Began = r.Start, r.Began
		r = o.record
		r.Unsent = true
	case !o.anyRequest && (r.Hash != o.Hash || (r.Key != o.Key && r.Key != "")):
		x.block("%s was recorded with another request; the code has changed, or depends on time, chance or shared variables", path)
	}
	op := &operation{record: r, path: path, interruptible: o.interruptible}
	if op.End != 0 {
		return op
	}
	if o.prepare != nil {
		o.prepare(op.Unsent)
	}
	if op.Unsent {
		op.order = o
		x.unsent = append(x.unsent, op)
		x.weight += len(o.job.Request)
	}
	b.adopt(op)
	if f := op.checkOrder(); f != nil {
		x.end(op, f)
	} else if b.canceled {
		x.interrupt(op)
	}
	return op
}

// checkOrder returns the fault of an unsent operation whose data breaks a limit, or nil.
func (op *operation) checkOrder() *Fault {
	if op.order == nil {
		return nil
	}
	if op.isDelegated() || op.Type == typeCall {
		if err := keyspace.Check(op.Key); err != nil {
			op.Key = "" // it might not be storable
			return faultOf(failure.New(failure.InvalidKey, "%s: %v", op.path, err))
		}
	}
	if size := len(op.order.job.Request) + len(op.order.job.Group); size > maxValueBytes {
		return faultOf(errLimit("the request of "+op.path, size))
	}
	return nil
}

// adopt makes the branch responsible for a pending operation.
func (b *branch) adopt(op *operation) {
	b.started = append(b.started, op)
	if op.Type == typeSignal {
		b.of.waits = append(b.of.waits, op)
	}
	if op.inFlight() {
		b.of.track(op)
	}
}

// cancel asks an operation or a branch to end.
func (x *execution) cancel(op *operation) {
	if op.hasEnded() {
		return
	}
	if op.branch != nil && !op.branch.canceled {
		x.mark(op.branch.prefix+cancelName, markCancel)
	}
	x.interrupt(op)
}

// interrupt applies a cancellation to an operation, or to all operations of a branch.
func (x *execution) interrupt(op *operation) {
	switch {
	case op.hasEnded():
	case op.branch != nil:
		op.branch.canceled = true
		for _, inner := range op.branch.started {
			x.interrupt(inner)
		}
	case op.Unsent || op.isTimer() || op.interruptible:
		op.Canceled = true
		x.end(op, &Fault{Refusal: string(Canceled)})
	case !op.Canceled:
		op.Canceled = true
		x.changes = append(x.changes, change{row{op.path, op.record}, op.isDelegated()})
	}
}

// end ends a pending operation with a fault.
func (x *execution) end(op *operation, f *Fault) {
	stop := op.inFlight()
	if stop {
		x.untrack(op)
	}
	x.seq++
	op.finish(x.seq, x.now, nil, f)
	op.order = nil
	x.changes = append(x.changes, change{row{op.path, op.record}, stop})
	x.stale = x.stale || x.branches > 0
}

// hashOf returns the hash of a request, or blocks the run.
func hashOf[Q any](w *Run, name string, in Q) uint64 {
	hash, err := grains.Hash(in)
	if err != nil {
		w.enter().of.block("cannot encode the request of %s: %v", w.path(name), err)
	}
	return hash
}

// encode returns the JSON of a value, or blocks the run.
func encode[V any](w *Run, what string, value V) json.RawMessage {
	encoded, err := grains.Marshal(value)
	if err != nil {
		w.enter().of.block("cannot encode %s: %v", what, err)
	}
	return encoded
}

// delegate gives work to another grain, which is a queue or a child run.
func delegate[A, Q any](w *Run, as string, kind grains.Name, key string, j Job[Q]) Future[A] {
	name := string(kind)
	o := &order{record: record{Type: as, Kind: kind, Key: key, Hash: hashOf(w, name, j.Request)}}
	o.prepare = func(unsent bool) {
		if unsent {
			o.job = rawJob{Group: j.Group, Priority: j.Priority, At: j.At, Reply: doneMethod}
			encode(w, "the job for "+name, o.job)
			o.job.Request = encode(w, "the request of "+name, j.Request)
		}
	}
	// The node's check of types does not know these results, so they are decoded like the replies of calls.
	return Future[A]{op: w.begin(name, o), decode: declare[none, A](kind, doneMethod).DecodeReply}
}
