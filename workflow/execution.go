package workflow

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/quern-io/quern/grains"
)

// These limits of a round keep a replay within the time limit of a handler.
const (
	maxOperations         = 10_000
	maxCanceledOperations = 10 * maxOperations // a canceled function needs room to get to its end
	maxResultBytes        = 128 << 20
)

// mode is the way in which an execution runs its branches.
type mode uint8

const (
	replaying mode = iota // a branch that has to wait is unwound, so the execution is evaluated only once
	parking               // each branch has a goroutine, and continues in the next evaluation
	reversing             // like replaying, but branches start as late as possible, and in reverse order
)

// runInfo is the input of an execution, apart from the records.
type runInfo struct {
	key        string
	round      int
	canceled   bool           // the method Cancel has been called
	restart    bool           // see state.Restart
	retried    bool           // an operator has called Retry, so the lost operations start again
	accepted   string         // the problem that the run had when an operator retried it
	unread     []string       // the names of the signals that have unread values
	held       []string       // see state.Held
	hasValues  bool           // see turn.hasValues
	strict     bool           // see state.Strict
	program    []*grains.Kind // tells which kinds have been renamed
	confirming *confirmation  // nil unless the evaluation only confirms a pending call
}

// execution is one call of a workflow's function, and of its undo functions. It has no effects: the turn that
// evaluates it stores its decisions, or drops them all. It belongs to that turn, or to the cache.
type execution struct {
	runInfo

	engine  *engine
	mode    mode
	request record
	now     int64
	seq     int // see state.Seq

	unreached map[string]record      // the stored records that the code has yet to reach
	sorted    []string               // the paths of those records, or nil until they are needed
	names     map[string]bool        // the paths that the code has used, and those of stored cancellations
	answers   map[string]bool        // of Run.Since
	lastStart int                    // the highest Start of a stored operation
	misuse    atomic.Pointer[string] // a problem that another goroutine has found

	top        *branch // the function, and then one undo function after another
	current    *branch // the branch whose code is running
	branches   int     // counts the children that have not ended
	forked     bool    // the code has called Go
	operations int     // counts the operations and children of top
	undos      []undo
	reported   moment
	results    int // the size of all results
	weight     int // an estimate of the other bytes that the execution keeps alive

	inFlight    map[string]*operation // nil unless the mode is parking
	tasks       int                   // counts the steps and calls in flight
	taskBytes   int
	waits       []*operation       // for signals
	released    []*operation       // waits whose values go back unless this evaluation reads them
	removed     []row              // the work that Removed has found and that may only have been renamed
	lingering   []*operation       // canceled, but running to their end; may include operations that have ended
	children    map[string][]child // the pending ones, by key
	allChildren []*operation       // all children
	lost        []*operation
	unsent      []*operation // may include operations that have ended
	backlog     []*operation // like unsent, for steps and calls that have found no room

	// These fields hold the outcome of the latest evaluation.
	changes    []change
	read       []string // the paths of the waits whose values the function has read
	need       int      // see state.Need
	stale      bool     // an operation has ended for which a branch may already have been suspended
	progress   json.RawMessage
	outcome    outcome
	problem    string
	stack      []byte // of a panic
	undoFailed bool
}

// outcome is what the workflow's function has returned. At most one field is set.
type outcome struct {
	result json.RawMessage
	fault  *Fault
	next   json.RawMessage // the request of the next round
}

// change is a decision of an evaluation. If stop is true, the turn also cancels the operation's task, timer, job or child.
type change struct {
	row

	stop   bool
	unread json.RawMessage // the value that a wait gives back
}

type undo struct {
	path string
	at   moment
	code func(*Run) error
}

// newExecution takes ownership of the records of a run.
func (e *engine) newExecution(of runInfo, records map[string]record) *execution {
	x := &execution{runInfo: of, engine: e, request: records[requestPath], unreached: records}
	x.names = make(map[string]bool, len(records))
	for path, r := range records {
		x.results += len(r.Result)
		if r.Start > x.lastStart && r.isOperation() {
			x.lastStart = r.Start
		}
		if r.Type == markCancel {
			x.names[path] = true // no code reaches it
			delete(records, path)
		}
	}
	delete(records, requestPath)
	return x
}

// evaluate runs the code as far as the results allow.
func (x *execution) evaluate(now int64, seq int) {
	x.now, x.seq = now, seq
	x.changes, x.read = nil, nil
	x.need, x.stale = math.MaxInt, false
	if x.top != nil {
		x.top.resume()
	} else {
		x.top = &branch{of: x, now: x.request.Began, canceled: x.canceled}
		x.top.start(x.callFunction, x.sortUndos)
	}
	for x.problem == "" && x.top.ended && x.outcome.fault != nil && len(x.undos) > 0 {
		x.startUndo()
	}
	if misuse := x.misuse.Load(); misuse != nil {
		x.problem = *misuse
	}
	if x.problem == "" {
		x.problem = x.validate()
	}
	x.returnUnread()
	x.removed, x.unread = nil, nil
	x.unreached, x.sorted = nil, nil
}

func (x *execution) callFunction(w *Run) (succeeded bool) {
	x.outcome = x.engine.code(w, x.request.Result)
	return x.outcome.fault == nil
}

func (x *execution) sortUndos() {
	slices.SortFunc(x.undos, func(a, b undo) int { return b.at.compare(a.at) })
}

// startUndo starts the next undo function.
func (x *execution) startUndo() {
	u, last := x.undos[0], x.top
	x.undos = x.undos[1:]
	x.operations = 0 // a run that is within the limit must be able to undo everything
	prefix := undoPrefix + u.path + "/"
	x.top = &branch{of: x, prefix: prefix, clock: last.clock, now: last.now, ahead: last.ahead}
	x.reported = moment{} // whatever the undo function reports is later
	var f *Fault
	code := func(w *Run) bool {
		f = faultOf(u.code(w))
		return f == nil
	}
	x.top.start(code, func() {
		if f != nil {
			x.undoFailed = true
			x.block("cannot undo %s: %v", u.path, f.Err())
		}
		x.mark(prefix+endName, markEnd)
	})
}

// validate returns the problem of an evaluation that the run's records do not allow, or "".
func (x *execution) validate() string {
	if len(x.unreached) > 0 {
		first := slices.MinFunc(slices.Collect(maps.Keys(x.unreached)), func(a, b string) int {
			return x.unreached[a].Start - x.unreached[b].Start
		})
		return "the code does not reach " + first + ", which the run has recorded; use StoredAs, Removed or Since, or roll back"
	}
	for _, op := range x.lost {
		if op.Lost && op.isTask() {
			return "the task of " + op.path + " was dropped, so the outcome is unknown; retry the run to start it again, or cancel the run"
		}
		if op.Lost {
			return fmt.Sprintf("%s/%s no longer knows %s, so the outcome is unknown; retry the run to start that again, or cancel the run", op.Kind, op.Key, op.path)
		}
	}
	x.waits = slices.DeleteFunc(x.waits, (*operation).hasEnded)
	for i, op := range x.waits {
		if at := slices.IndexFunc(x.waits[:i], func(other *operation) bool { return other.Kind == op.Kind }); at >= 0 {
			return op.path + " waits for the same signal as " + x.waits[at].path + "; cancel that future, or use it again"
		}
	}
	if x.canceled {
		return ""
	}
	for _, name := range x.unread {
		if x.engine.signals[name].kind == "" {
			return "the signal " + name + " has an unread value, but is not bound; declare StoredAs if it was renamed, or keep its OnSignal"
		}
	}
	return x.validateRemovals()
}

// validateRemovals returns a problem if other work would take the place of removed work that has begun. If that is
// the same work under another name, it would have its effect twice.
func (x *execution) validateRemovals() string {
	for _, old := range x.removed {
		for _, op := range x.unsent {
			if op.Start != 0 || !op.isWork() || (old.Record.End != 0 && op.spec.clock > old.Record.End) {
				continue
			}
			problem := fmt.Sprintf("%s had begun when it was removed, and %s may repeat its effect; "+
				"if it was renamed, use StoredAs instead of Removed; otherwise retry the run", old.Path, op.path)
			if problem == x.accepted {
				return ""
			}
			return problem
		}
	}
	return ""
}

// addLingering keeps the operations in the order in which they began. The order of their cancellations would not
// do, because a replay visits branches in another order than a parked function.
func (x *execution) addLingering(op *operation) {
	at, _ := slices.BinarySearchFunc(x.lingering, op, func(a, b *operation) int { return a.Start - b.Start })
	x.lingering = slices.Insert(x.lingering, at, op)
}

// lingeringPath returns the path of a canceled operation that has yet to end, or "". It prefers the latest, which is
// likely to end last.
func (x *execution) lingeringPath() string {
	for last, op := range slices.Backward(x.lingering) {
		if op.End == 0 {
			return op.path
		}
		x.lingering = x.lingering[:last]
	}
	return ""
}

// hasEnded reports whether the function, and its undo functions if it has failed, have ended.
func (x *execution) hasEnded() bool { return x.problem == "" && x.top.ended }

// evaluateReversed blocks the run if the order of its branches matters. The records are those from before the
// evaluation of x.
func (x *execution) evaluateReversed(records map[string]record) {
	if x.problem != "" || x.stale {
		return
	}
	for _, c := range x.changes {
		records[c.Path] = c.Record
	}
	other := x.engine.newExecution(x.runInfo, records)
	other.mode = reversing
	other.evaluate(x.now, x.seq)
	a, b := x.outcome, other.outcome
	same := bytes.Equal(a.result, b.result) && bytes.Equal(a.next, b.next) && reflect.DeepEqual(a.fault, b.fault)
	if other.problem == "" && (!same || x.hasEnded() != other.hasEnded()) {
		other.problem = "the function has another result"
	}
	if other.problem != "" {
		x.problem = "branches share a variable, because in another order " + other.problem
	}
}

// block records the problem that blocks the run, and unwinds the running branch.
func (x *execution) block(format string, args ...any) {
	if x.problem == "" {
		x.problem = fmt.Sprintf(format, args...) + callSite()
	}
	x.current.unwind()
}

// claim blocks the run if the code has already used a path.
func (x *execution) claim(path string) {
	if x.names[path] {
		x.block("%s is used twice; give each use its own Scope", path)
	}
	x.names[path] = true
	x.weight += len(path) + operationWeight
}

// count blocks the run if it has no room for another operation.
func (x *execution) count() {
	x.operations++
	if x.operations > maxOperations && (!x.top.canceled || x.operations > maxCanceledOperations) {
		x.block("the run has more than %d operations; use Again or child runs", maxOperations)
	}
}

// reach returns the stored record of a path, if there is one.
func (x *execution) reach(path string) (r record, ok bool) {
	r, ok = x.unreached[path]
	delete(x.unreached, path)
	return r, ok
}

// mark returns the mark with the given path, which it adds if the run does not have it.
func (x *execution) mark(path, as string) record {
	r, recorded := x.reach(path)
	if recorded && r.Type != as {
		x.block("%s was recorded as a %s, but is now a %s", path, r.Type, as)
	}
	if !recorded {
		x.seq++
		r.Type = as
		r.finish(x.seq, x.now, nil, nil)
		x.changes = append(x.changes, change{row: row{path, r}})
	}
	return r
}

// under returns the paths of the stored records that begin with a prefix. Some may have been reached.
func (x *execution) under(prefix string) []string {
	if x.sorted == nil {
		x.sorted = slices.Sorted(maps.Keys(x.unreached))
	}
	first, _ := slices.BinarySearch(x.sorted, prefix)
	end, _ := slices.BinarySearch(x.sorted, prefix+"\xff")
	return x.sorted[first:end]
}

// hasUnreached reports whether the code has yet to reach a record whose path begins with a prefix.
func (x *execution) hasUnreached(prefix string) bool {
	if prefix == "" || len(x.unreached) == 0 {
		return len(x.unreached) > 0
	}
	return slices.ContainsFunc(x.under(prefix), func(path string) bool { return x.unreached[path].Type != "" })
}

// track and untrack maintain the counts of the operations in flight.
func (x *execution) track(op *operation) {
	if x.mode == parking {
		x.inFlight[op.path] = op
	}
	if op.isTask() {
		x.tasks++
		x.taskBytes += op.Bytes
	}
}

func (x *execution) untrack(op *operation) {
	delete(x.inFlight, op.path)
	if op.Type == typeChild {
		x.forgetChild(op)
	}
	if op.isTask() {
		x.tasks--
		x.taskBytes -= op.Bytes
	}
}

// deliver gives an operation in flight the record of its end.
func (x *execution) deliver(path string, ended record) {
	op := x.inFlight[path]
	x.untrack(op)
	op.record = ended
	x.results += len(ended.Result)
}

// isUndo reports whether a path belongs to an undo function.
func isUndo(path string) bool { return strings.HasPrefix(path, undoPrefix) }

// discard ends the goroutines of the execution, which may be nil.
func (x *execution) discard() {
	if x != nil && x.mode == parking {
		x.top.discard()
	}
}
