package workflow_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/workflow"
)

// These rules say what a run means, whatever happens between two of its steps.
const (
	ruleKept   = "every acknowledged signal and job is read or reported, in order"
	ruleOnce   = "an effect happens once, with the request that was recorded"
	ruleUndone = "a failed run is undone, after the attempts that it undoes have ended"
	ruleEnds   = "every run can be canceled, and ends once its causes are gone"
	ruleTrue   = "an operation has its own result, and fails only for a cause of its own"
	ruleRate   = "a queue keeps its rate"
	ruleTenant = "the runs that a tenant starts belong to that tenant"
)

// A judge checks the rules. It knows only what the program and its clients can see. That includes the evaluations that
// a mistake in the program has blocked, although those do not count.
type judge struct {
	plan

	began    time.Time
	attempts chan none // tells a receiver that an attempt has begun or ended

	mu        sync.Mutex // guards the fields below, and is held in all methods but with
	history   []string
	digest    *replay.Digest // of the history
	verdict   string         // the first rule that was broken
	ops       map[string]*judgedOp
	runs      map[string]*judgedRun
	jobs      []*judgedOp // that clients have added, in order
	removals  bool        // the optional operations have been removed
	mistaken  bool        // a program with a mistake has been deployed
	restarted bool
	starts    []time.Time // of the attempts of the queue Jobs, in this process
}

// A judgedOp is an operation of a run, or a client's job.
type judgedOp struct {
	*clause

	request   slip   // of the attempts
	requested []slip // the requests that evaluations have made
	run       string
	round     int
	began     time.Time // as Run.Now has it
	lostAt    time.Time // when the timer was due to which it has lost a race
	late      bool      // the run had been canceled before its function got here

	id                       string // see Attempt.ID
	begun, active, completed int    // attempts
	succeeded                bool   // an attempt has
	leased, leaseExpired     bool   // a worker has taken the job, and has failed to finish a lease in time

	result string // as the function has seen it
	err    error

	place    string // of a client's job, as KIND/ID
	refused  bool
	replaced bool
	dead     bool
}

type judgedRun struct {
	*clause

	label, key                string
	since                     time.Time
	round                     int
	signals                   map[string][]judgedSignal // that were acknowledged, by name
	failed                    bool                      // its function has returned an error
	canceled, aborted, erased bool
	retried                   bool
	calling                   string // the method whose reply a client awaits, and that may already have had its effect
}

type judgedSignal struct {
	value slip
	at    time.Time
}

// precedes allows for the clock of a run, which has whole milliseconds.
func (s judgedSignal) precedes(t time.Time) bool { return t.Sub(s.at) > time.Millisecond }

func (j *judge) with(f func(*judge)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f(j)
}

func (j *judge) log(format string, args ...any) {
	if j.verdict == "" {
		j.history = append(j.history, fmt.Sprintf("%8.3f  ", time.Since(j.began).Seconds())+fmt.Sprintf(format, args...))
		fmt.Fprint(j.digest, j.history[len(j.history)-1])
	}
}

func (j *judge) broken(rule, format string, args ...any) {
	j.log("WRONG: "+format, args...)
	j.verdict = cmp.Or(j.verdict, rule)
}

// labelIsUnder reports whether a label is that of an operation or a run, or of anything that it has started.
func labelIsUnder(label, ancestor string) bool { return strings.HasPrefix(label+".", ancestor+".") }

// inherits reports whether a run or one of its ancestors has a property.
func (j *judge) inherits(label string, has func(*judgedRun) bool) bool {
	for _, r := range j.runs {
		if labelIsUnder(label, r.label) && has(r) {
			return true
		}
	}
	return false
}

func (r *judgedRun) isRetried() bool { return r.retried }
func (r *judgedRun) isErased() bool  { return r.erased || r.calling == "erase" }
func (r *judgedRun) isAborted() bool { return r.aborted || r.calling == "abort" || r.isErased() }
func (r *judgedRun) isStopped() bool { return r.canceled || r.aborted || r.erased }

func (j *judge) runExists(in slip, key string) {
	label := in.Label
	if j.runs[label] == nil {
		j.runs[label] = &judgedRun{clause: j.lines[in.Line], label: label, key: key, since: time.Now(), signals: map[string][]judgedSignal{}}
	}
	if first := j.runs[label].key; first != key {
		j.broken(ruleOnce, "%s runs under the keys %s and %s", label, first, key)
	}
	if j.root.is("tenant") && !strings.HasPrefix(key, "main/") {
		j.broken(ruleTenant, "%s has the key %s", label, key)
	}
}

// notFound notes that a run that was accepted cannot be reached.
func (j *judge) notFound(label string) {
	if !j.inherits(label, (*judgedRun).isErased) {
		j.broken(ruleKept, "%s was accepted, but does not exist", label)
	}
}

// asked notes that a function has reached an operation, which each replay does again, or that a client adds a job.
func (j *judge) asked(in slip, run string, round int, now time.Time) *judgedOp {
	op := j.ops[in.Label]
	if op == nil {
		op = &judgedOp{clause: j.lines[in.Line], request: in, run: run, round: round, began: now}
		j.ops[in.Label] = op
		if r := j.runs[run]; r != nil {
			r.round, op.late = round, r.isStopped()
		}
	}
	if !slices.Contains(op.requested, in) {
		op.requested = append(op.requested, in)
	}
	return op
}

func (j *judge) attemptBegins(in slip, id string) {
	j.log("    %s begins", in.Label)
	j.announce()
	op := j.ops[in.Label]
	if op.begun == 0 && slices.Contains(op.requested, in) {
		op.request = in
	}
	switch {
	case in != op.request:
		j.broken(ruleOnce, "the request is %v, but was %v", in, op.request)
	case op.begun > 0 && id != op.id:
		j.broken(ruleOnce, "%s has another idempotency key than before", in.Label)
	case op.is("deadline") && op.place == "Jobs/" && !op.dead && time.Since(op.began) > sagaDeadline:
		j.broken(ruleEnds, "%s begins after its deadline", in.Label)
	case op.late:
		j.broken(ruleEnds, "%s begins although its run had been stopped before", in.Label)
	}
	op.id = id
	op.begun++
	op.active++

	for label, other := range j.ops {
		if other.active > 0 && j.mustAwait(op, other) {
			j.broken(ruleUndone, "%s is still running", label)
		}
		if other.begun > 0 && j.mustAwait(other, op) {
			j.broken(ruleUndone, "%s has already begun", label)
		}
	}
	expired := op.is("deadline") && op.dead // perhaps before it began, in which case it holds up nothing
	if j.root.is("ordered") && op.place == "Jobs/" && !expired {
		for _, later := range j.jobs[slices.Index(j.jobs, op)+1:] {
			if later.place == op.place && later.begun > 0 {
				j.broken(ruleKept, "%s has overtaken %s", later.request.Label, in.Label)
			}
		}
	}
}

// jobStarts notes an attempt of the queue Jobs.
func (j *judge) jobStarts() {
	const slack = 400 * time.Millisecond // by which an attempt may be early if the previous one was late
	if !j.root.is("rates") {
		return
	}
	for i, at := range j.starts {
		if gaps := len(j.starts) - i; time.Since(at) < time.Duration(gaps)*sagaGap-slack {
			j.broken(ruleRate, "%d attempts have begun within %v", gaps+1, time.Since(at))
		}
	}
	j.starts = append(j.starts, time.Now())
}

// mustAwait reports whether one operation undoes another, and is not among the manual's cases in which it may overtake that.
func (j *judge) mustAwait(undo, op *judgedOp) bool {
	undone, isUndo := strings.CutPrefix(undo.request.Label, "undo ")
	if !isUndo || !labelIsUnder(op.request.Label, undone) {
		return false
	}
	if op.leased && op.is("deadline", "overrunning") { // the worker can outlast its lease
		return false
	}
	abandoned := j.inherits(op.run, func(r *judgedRun) bool {
		removedJob := j.removals && r.is("queued")
		return labelIsUnder(r.label, undone) && (r.isAborted() || removedJob)
	})
	return !abandoned && (op.verb != "job" || !j.removals)
}

// attemptEnds takes the error that has cut an attempt short, if any, and returns the attempt's error.
func (j *judge) attemptEnds(in slip, err error) error {
	op := j.ops[in.Label]
	op.active--
	if err == nil {
		op.completed++
		err = op.plannedError(op.completed)
	}
	op.succeeded = op.succeeded || err == nil
	j.log("    %s ends: %v", in.Label, err)
	j.announce()
	return err
}

func (j *judge) announce() {
	select {
	case j.attempts <- none{}:
	default:
	}
}

// processEnds notes that all attempts have ended with their process.
func (j *judge) processEnds() {
	j.restarted, j.starts = true, nil
	for _, op := range j.ops {
		op.active = 0
	}
}

// got notes that a function has read the result of an operation.
func (j *judge) got(in slip, result string, err error, now time.Time) {
	op := j.ops[in.Label]
	if j.mistaken && op.result != "" && op.err == nil && errors.Is(err, workflow.Canceled) {
		return // a misnamed operation has missed its record
	}
	if result != op.result || (err == nil) != (op.err == nil) {
		j.log("    %s (%s) returns %s, %v", in.Label, op.verb, result, err)
	}
	op.result, op.err = result, err
	switch op.verb {
	case "sleep", "wait":
		expired := errors.Is(err, workflow.TimedOut) || (op.verb == "sleep" && err == nil)
		if expired && now.Before(op.began.Add(op.time)) {
			j.broken(ruleTrue, "%s has ended early", in.Label)
		}
	case "step", "job", "call", "transact":
		if err == nil && (result != in.Label || !op.succeeded) {
			j.broken(ruleTrue, "no attempt of %s has returned %q", in.Label, result)
		}
		if err != nil && !errors.Is(err, workflow.Canceled) {
			j.failed(op, err)
		}
	}
}

// failed checks the error of an operation or a job that was not canceled.
func (j *judge) failed(op *judgedOp, err error) {
	expired := errors.Is(err, workflow.TimedOut) && (op.is("deadline") || j.root.is("time limit"))
	lostLease := op.leaseExpired || (op.verb == "job" && j.root.is("workers") && j.restarted) // that uses up an attempt
	if !expired && !lostLease && (!op.mayFail() || op.begun == 0) {
		j.broken(ruleTrue, "%s has failed: %v", op.request.Label, err)
	}
}

// added notes the reply to a client's job.
func (j *judge) added(event *clause, job *judgedOp, err error) {
	job.refused = err != nil
	for _, old := range j.jobs {
		if err == nil && old != job && old.place == job.place && !strings.HasSuffix(job.place, "/") {
			yields := old.begun == 0 || old.mayFail() || old.is("deadline") // to a follower
			old.replaced = old.replaced || event.is("replace") || (event.is("follow") && yields)
		}
	}
}

// checkJobs is called once everything has ended, like the methods below.
func (j *judge) checkJobs() {
	for _, job := range j.jobs {
		switch {
		case job.refused && job.begun > 0:
			j.broken(ruleOnce, "%s was refused, but has run", job.request.Label)
		case job.place == "Saga/z" && job.err != nil: // the run has reported it
		case !job.refused && !job.succeeded && !job.dead && !job.replaced:
			j.broken(ruleKept, "%s has vanished", job.request.Label)
		}
	}
}

// checkLedger takes the slips of each key of the ledger.
func (j *judge) checkLedger(ledger map[string][]slip) {
	for key, slips := range ledger {
		for i, in := range slips {
			if in != j.ops[in.Label].request || slices.Contains(slips[:i], in) {
				j.broken(ruleOnce, "%v is wrong or repeated among the %s: %v", in, key, slips)
			}
		}
	}
	for label, op := range j.ops {
		has := func(key string) bool { return slices.Contains(ledger[key], op.request) }
		isCall := op.verb == "call" || op.verb == "transact"
		// A Retry makes a refused call again, and an aborted function does not see the new result.
		outdated := op.err != nil && j.inherits(op.run, (*judgedRun).isRetried) && j.inherits(op.run, (*judgedRun).isAborted)
		switch {
		case op.verb == "transact" && has("calls") != has("copies"):
			j.broken(ruleOnce, "half of %s was applied", label)
		case isCall && !outdated && (op.result != "" || op.err != nil) && has("calls") != (op.err == nil):
			j.broken(ruleTrue, "%s has returned %v, but the ledger has %v", label, op.err, ledger["calls"])
		case op.is("writing") && op.succeeded && !has("attempts"):
			j.broken(ruleOnce, "the write of %s is missing", label)
		}
	}
}

func (j *judge) checkRun(r *judgedRun, s workflow.Status[string], records []workflow.Record) {
	if j.mustBeGone(r) && s.Phase != "" {
		j.broken(ruleEnds, "%s was erased, but still exists", r.label)
	}
	if j.inherits(r.label, (*judgedRun).isErased) {
		return
	}
	if s.Phase == "" {
		j.notFound(r.label)
	}
	if s.Phase != workflow.Stopped && r.failed != (s.Phase == workflow.Failed) {
		j.broken(ruleTrue, "%s has another outcome than its function", r.label)
	}
	ops := slices.DeleteFunc(slices.Collect(maps.Values(j.ops)), func(op *judgedOp) bool { return op.run != r.label })
	slices.SortFunc(ops, func(a, b *judgedOp) int { return cmp.Or(a.round-b.round, a.line-b.line) })
	j.checkSignals(r, ops, records)
	for _, op := range ops {
		undo := j.ops["undo "+op.request.Label]
		undone := undo != nil && undo.succeeded
		failed := r.failed && op.round == r.round
		switch {
		case r.aborted:
		case undone && !failed:
			j.broken(ruleUndone, "%s was undone, but its function has not failed", op.request.Label)
		case !undone && failed && op.is("undone") && op.begun > 0 && !j.removals:
			j.broken(ruleUndone, "%s was not undone", op.request.Label)
		}
	}
}

// mustBeGone reports whether an erasure covers a run. It leaves out the children of earlier rounds.
func (j *judge) mustBeGone(r *judgedRun) bool {
	op := j.ops[r.label]
	if r.erased || op == nil {
		return r.erased
	}
	parent := j.runs[op.run]
	return !parent.is("three rounds") && j.mustBeGone(parent)
}

// checkSignals checks that a run has read the first values of each signal, and reports the others.
func (j *judge) checkSignals(r *judgedRun, ops []*judgedOp, records []workflow.Record) {
	for name, unread := range r.signals {
		last := ""
		for _, op := range ops {
			switch {
			case op.verb != "wait" || op.object != name:
			case len(unread) > 0 && unread[0].precedes(op.lostAt):
				j.broken(ruleKept, "%s has lost to a timer, although %s had arrived", op.request.Label, unread[0].value.Label)
			case op.result == "":
			case op.err == nil && len(unread) > 0 && op.result == fmt.Sprint(unread[0].value):
				last, unread = op.result, unread[1:]
			case op.result == last && j.mistaken && j.removals: // a removed wait may have read it only while the run was blocked
			case op.err == nil:
				j.broken(ruleKept, "%s has read %s out of turn", op.request.Label, op.result)
			case errors.Is(op.err, workflow.TimedOut) && len(unread) > 0 && unread[0].precedes(op.began.Add(op.time)):
				j.broken(ruleKept, "%s has timed out, although %s had arrived", op.request.Label, unread[0].value.Label)
			}
		}
		for _, s := range unread {
			reports := func(one workflow.Record) bool {
				return one.Type == "unread" && strings.Contains(string(one.Result), `"`+s.value.Label+`"`)
			}
			if !slices.ContainsFunc(records, reports) {
				j.broken(ruleKept, "%s has neither read nor reported %s", r.label, s.value.Label)
			}
		}
	}
}
