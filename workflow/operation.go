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
	spec   *launchSpec // nil unless the record is unsent
	branch *branch     // nil for an operation; the record is then the mark of the branch's end
	// interruptible is true for work that a cancellation ends at once.
	interruptible bool
	read          bool // Wait has returned the signal's value, or First has chosen it
	beaten        bool // First has chosen another future while this one was pending
}

func (op *operation) hasEnded() bool {
	if op.branch != nil {
		op.branch.parent.flush()
	}
	return op.End != 0
}

// signature identifies the operation that the function asks for. In a replay, it must match the operation's record.
type signature struct {
	opType   string
	kind     grains.Name
	key      string
	hash     requestHash
	upgrades int // see record

	interruptible, anyRequest, atMostOnce bool
}

// launchSpec has the data for starting an operation, apart from its signature. It is not stored.
type launchSpec struct {
	job      rawJob
	task     grains.Task[taskRequest, ending]
	retries  Retries
	clock    int     // the branch.clock at which the function has reached the operation
	children []child // see taskRequest
	timer    timer
	upgraded bool // see callRequest
}

// timer says when a sleep or a wait for a signal ends. The zero value means never.
type timer struct {
	isSet  bool
	at     time.Time // if zero, the delay counts from the start of the operation
	delay  time.Duration
	isZero bool // the time is the zero time of Go or of protobuf, or was computed from that
}

// after returns a timer for a duration. If the branch has just read its clock, it may have computed the duration from
// that time, which is in the past if the run was held up since.
func (b *branch) after(d time.Duration) timer {
	if b.calledNow {
		return until(timeOf(b.now).Add(d))
	}
	return timer{isSet: true, delay: d}
}

func until(at time.Time) timer { return timer{isSet: true, at: at, isZero: at.Unix() <= 0} }

// setting returns the argument of [Run.begin] for an operation with a timer.
func (w *Run) setting(name string, t timer) func(*launchSpec) {
	return func(spec *launchSpec) {
		if t.isZero {
			w.branch.of.block("%s is due at the zero time, which was probably never set; use Now for no delay", w.path(name))
		}
		spec.timer = t
	}
}

// due returns the stored time of a timer that is set now.
func (t timer) due(now time.Time) int64 {
	at := now.Add(max(0, t.delay))
	if t.at.After(now) {
		at = t.at
	}
	if latest := time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC); at.After(latest) { // see grains.At
		at = latest
	}
	return at.Add(time.Millisecond - 1).UnixMilli()
}

// begin returns the operation with the given name. It is new, unless the run has a record of it. If the operation
// has yet to be started, begin calls prepare, which fills in the launchSpec or blocks the run.
func (w *Run) begin(name string, want signature, prepare func(*launchSpec)) *operation {
	path := w.path(name)
	b, x := w.branch, w.branch.of
	r, recorded := x.unreached[path]
	if recorded {
		delete(x.unreached, path)
	} else {
		x.checkGoroutine()
	}
	x.claim(path)
	x.count()
	switch {
	case !recorded && x.operations > maxOperations:
		// The run is canceled, and has no room for a record. In every evaluation, this operation has ended first.
		return &operation{Type: want.opType, End: -1, Fault: faultOf(Canceled), path: path}
	case recorded && r.Type != want.opType:
		x.block("%s was recorded as a %s, but is now a %s", path, r.Type, want.opType)
	case !recorded || r.Unsent:
		r = record{Type: want.opType, Kind: want.kind, Key: want.key, Hash: want.hash.packed, Packing: want.hash.packing, Upgrades: want.upgrades, Start: r.Start, Try: r.Try, Repeats: r.Repeats, Ran: r.Ran, InTenant: r.InTenant, Unsent: true}
	case !want.anyRequest && ((!want.hash.matches(r.Hash, r.Packing) && r.Upgrades >= want.upgrades) || (r.Key != want.key && r.Key != "")):
		x.block("%s was recorded with another request; the code has changed, or depends on time, chance or shared variables, "+
			"or computes floats on another type of processor; a step with AnyRequest accepts the difference", path)
	}
	op := &operation{record: r, path: path, interruptible: want.interruptible}
	if op.Type == typeChild {
		x.allChildren = append(x.allChildren, op)
	}
	if op.End != 0 {
		return op
	}
	if !recorded && x.results > maxResultBytes && !b.canceled && !isUndo(path) {
		x.block("the results before %s exceed %d MiB; use Again or child runs", path, maxResultBytes>>20)
	}
	upgraded := op.Type == typeCall && !want.hash.matches(op.Hash, op.Packing) // only its task has the recorded request
	if op.Unsent || (x.retried && op.Lost) || (x.restart && op.isTask() && !upgraded && !want.atMostOnce) {
		if upgraded {
			op.Hash, op.Packing = want.hash.packed, want.hash.packing
			op.Upgrades = want.upgrades
		}
		op.spec, op.Lost = &launchSpec{clock: b.clock, upgraded: upgraded}, false
		prepare(op.spec)
		x.unsent = append(x.unsent, op)
		x.weight += len(op.spec.job.Request)
	}
	b.adopt(op)
	if f := op.checkSpec(); f != nil {
		x.end(op, f)
	} else if b.canceled {
		x.interrupt(op)
	}
	return op
}

// checkSpec returns the fault of an unsent operation whose data breaks a limit, or nil.
func (op *operation) checkSpec() *Fault {
	if op.spec == nil {
		return nil
	}
	if op.isDelegated() || op.Type == typeCall {
		if err := keyspace.Check(op.Key); err != nil {
			op.Key = "" // it might not be storable
			return faultOf(failure.New(failure.InvalidKey, "%s: %v", op.path, err))
		}
	}
	if size := len(op.spec.job.Request) + len(op.spec.job.Group); size > maxValueBytes {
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
	if op.Type == typeChild {
		b.of.noteChild(op)
	}
	if op.Lost {
		b.of.lost = append(b.of.lost, op)
	}
	if op.inFlight() {
		b.of.track(op)
	}
}

// cancel asks an operation or a branch to end.
func (x *execution) cancel(op *operation) {
	if op.Type == typeSignal {
		x.released = append(x.released, op)
	}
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
	case op.Unsent || op.Lost || op.isTimer() || op.interruptible:
		op.Canceled = true
		x.end(op, faultOf(Canceled))
	default:
		x.addLingering(op)
		if !op.Canceled {
			op.Canceled = true
			x.changes = append(x.changes, change{row: row{op.path, op.record}, stop: op.isDelegated()})
		}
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
	op.spec = nil
	x.changes = append(x.changes, change{row: row{op.path, op.record}, stop: stop})
	x.stale = x.stale || x.branches > 0
}

// requestHash has the results of grains.Hashes. Versions up to 0.7.0 know only packed, and may replace it alone. The
// other result is therefore kept relative to it: packing is the XOR of both, which is usually 0.
type requestHash struct{ packed, packing uint64 }

func hashRequest[Q any](in Q) (requestHash, error) {
	packed, unpacked, err := grains.Hashes(in)
	return requestHash{packed, packed ^ unpacked}, err
}

// matches reports whether the stored fields of a requestHash belong to the same request.
func (h requestHash) matches(packed, packing uint64) bool {
	return h.packed == packed || h.packed^h.packing == packed^packing
}

// hashOf returns the hash of a request, or blocks the run.
func hashOf[Q any](w *Run, name string, in Q) requestHash {
	hash, err := hashRequest(in)
	if err != nil {
		w.enter().of.block("cannot encode the request of %s: %v", w.path(name), err)
	}
	return hash
}

// encode returns the JSON of a value for an operation or a run, or blocks the run.
func encode[V any](w *Run, name string, value V) json.RawMessage {
	encoded, err := grains.Marshal(value)
	if err != nil {
		w.enter().of.block("cannot encode a value for %s: %v", name, err)
	}
	return encoded
}

// nameOf returns the name of an operation that consists of a kind's name and a suffix. If the kind has been renamed
// since the operation was recorded, that is the former name.
func (w *Run) nameOf(kind grains.Name, suffix string) string {
	x := w.branch.of
	if stored := x.storedName(kind); stored != kind {
		// A retry keeps the operation's name, but records the kind's present one.
		if recorded := x.unreached[w.path(string(stored)+suffix)].Kind; recorded == stored || recorded == kind {
			kind = stored
		}
	}
	return string(kind) + suffix
}

// storedName returns the name under which a kind of the program is stored.
func (r *runInfo) storedName(kind grains.Name) grains.Name {
	if k := r.kindNamed(kind); k != nil {
		return k.StoredName()
	}
	return kind
}

// kindNamed returns a kind of the program, or nil.
func (r *runInfo) kindNamed(name grains.Name) *grains.Kind {
	for _, k := range r.program {
		if k.Name() == name {
			return k
		}
	}
	return nil
}

// delegate gives work to another grain, which is a queue or a child run.
func delegate[A, Q any](w *Run, as string, kind grains.Name, key string, j Job[Q], types codecs[Q, A]) Future[A] {
	name := w.nameOf(kind, "")
	want := signature{opType: as, kind: kind, key: key, hash: hashOf(w, name, j.Request), upgrades: types.requests.Version() - 1}
	op := w.begin(name, want, func(spec *launchSpec) {
		named := j.ID != "" || j.IfTaken != "" || j.Reply != "" || j.Tag != ""
		if x := w.branch.of; named && x.strict {
			x.block("%s: a job that a run awaits cannot have an ID, IfTaken, Reply or Tag; to add such a job, use workflow.Call with the queue's Add", w.path(name))
		}
		spec.job = rawJob{Group: j.Group, Priority: j.Priority, At: j.At, Deadline: j.Deadline, Interruptible: j.Interruptible, Reply: doneMethod}
		encode(w, name, spec.job)
		spec.job.Request = types.requests.Wrap(encode(w, name, j.Request))
	})
	// The node's check of types does not know these results, so they are decoded like the replies of calls.
	return Future[A]{op: op, decode: func(result json.RawMessage) (out A, err error) {
		if performer := w.branch.of.kindNamed(kind); performer != nil {
			result, err = types.replies.Accept(result, performer, resultValue)
		} else {
			result, err = types.replies.Unwrap(result)
		}
		if err != nil {
			return out, err
		}
		return declare[none, A](kind, doneMethod).DecodeReply(result)
	}}
}

// codecs holds the versions of the types of a step or a workflow.
type codecs[Q, A any] struct {
	requests grains.Codec[Q]
	replies  grains.Codec[A]
}

// These are the names under which a kind stores the program's values; see grains.StoresWith. The name of a step or
// a signal follows a prefix.
const (
	requestValue, requestPrefix = "request", "request_"
	resultValue, resultPrefix   = "result", "result_"
	signalPrefix                = "signal_"
)

// decodeInput decodes a stored value for the program's code; see grains.Codec.Accept.
func decodeInput[V any](c grains.Codec[V], stored json.RawMessage, of *grains.Kind, name string) (value V, err error) {
	plain, err := c.Accept(stored, of, name)
	if err != nil {
		return value, err
	}
	return grains.Unmarshal[V](plain)
}
