package workflow_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

// This file is the program that TestRandomWorkflows deploys. Its workflow interprets a plan.

// A slip is the request of all runs and operations, and the value of all signals.
type slip struct {
	// Label is unique. That of an operation has the form RUN.LINE, with an apostrophe for each earlier round.
	Label string
	Line  int
	// Digest covers all that the function has seen so far, so a replay that sees anything else makes another request.
	Digest uint32
}

// renamedSlip is a slip after one of its stored fields has been renamed.
type renamedSlip struct {
	Label  string
	Line   int
	Digest uint32 `json:"Sum"`
}

type anySlip interface{ slip | renamedSlip }

type slipLedger struct{ Slips []slip }

var (
	saga       = workflow.New[slip, string]("Saga")
	sagaJobs   = workflow.NewQueue[slip, string]("Jobs")
	sagaRuns   = workflow.NewQueue[slip, string]("Runs")
	sagaLedger = grains.Read[none, []slip]("Ledger", "Slips")

	sagaQueues = map[string]workflow.Queue[slip, string]{"Jobs": sagaJobs, "Runs": sagaRuns}
	// A flaky operation succeeds with the last of these attempts.
	sagaRetries = workflow.Retries{Timeout: 2 * time.Second, Attempts: 3, First: 200 * time.Millisecond, Longest: time.Second}
)

const (
	sagaDeadline = time.Second            // of a job that has one
	sagaGap      = 500 * time.Millisecond // between the starts of a queue that has a rate
	sagaBusy     = 4 * time.Second        // longer than any timer
)

// An edition is a version of the program.
type edition struct {
	aliases  bool   // the step, the signals and the ledger have new names
	upgrades bool   // the types of the workflow, the step, the signals and the queues have new versions
	removals bool   // the optional operations are gone
	mistake  string // a change that the manual forbids, and that the next deployment takes back
}

// sagaProgram is an edition in one process. Q is the type of its step, its signals and its jobs, and L that of the ledger.
type sagaProgram[Q, L anySlip] struct {
	edition

	judge   *judge
	process context.Context // ends when the process does
	saga    workflow.Workflow[slip, string]
	jobs    workflow.Queue[Q, string]
	runs    workflow.Queue[slip, string]
	ledger  grains.Name
	list    grains.ReadMethod[none, []slip]
	post    grains.WriteMethod[L, string]  // for calls and transactions
	note    grains.WriteMethod[slip, none] // for attempts, whose writes must not change
	step    workflow.Step[Q, string]
	spare   workflow.Step[Q, string] // stays bound, or the node would refuse to start while it has tasks
	signals map[string]workflow.Signal[Q]
}

type anySagaProgram interface {
	kinds() []*grains.Kind
	signal(to handles.Invoker, name, key string, value slip) error
	add(to handles.Invoker, j workflow.Job[slip]) error
	work(to handles.Invoker)
}

func (e edition) compile(process context.Context, j *judge) anySagaProgram {
	switch {
	case e.upgrades && e.mistake == "bad field":
		return declareSaga[renamedSlip, renamedSlip](process, j, e)
	case e.upgrades:
		return declareSaga[renamedSlip, slip](process, j, e)
	case e.mistake == "bad field":
		return declareSaga[slip, renamedSlip](process, j, e)
	default:
		return declareSaga[slip, slip](process, j, e)
	}
}

func declareSaga[Q, L anySlip](process context.Context, j *judge, e edition) *sagaProgram[Q, L] {
	p := &sagaProgram[Q, L]{edition: e, judge: j, process: process, signals: map[string]workflow.Signal[Q]{}}
	p.saga, p.ledger = saga, "Ledger"
	p.jobs, p.runs = workflow.NewQueue[Q, string]("Jobs"), workflow.NewQueue[slip, string]("Runs")
	p.step = workflow.NewStep[Q, string]("Work")
	if e.aliases {
		p.ledger = "NewLedger"
		p.step = workflow.NewStep[Q, string]("NewWork").StoredAs("Work")
	}
	p.spare = workflow.NewStep[Q, string]("BadWork")
	if e.mistake == "bad step" {
		p.step, p.spare = p.spare, p.step
	}
	p.post = grains.Write[L, string](p.ledger, "Post")
	p.note = grains.Write[slip, none](p.ledger, "Note")
	p.list = grains.Read[none, []slip](p.ledger, "Slips")
	for _, name := range plannedSignals {
		p.signals[name] = workflow.NewSignal[Q]("Saga", name)
		if e.aliases {
			p.signals[name] = workflow.NewSignal[Q]("Saga", "New"+name).StoredAs(name)
		}
		if e.mistake == "bad signal" {
			p.signals[name] = workflow.NewSignal[Q]("Saga", "Bad"+name)
		}
	}
	if e.upgrades {
		upgrade := grains.UpgradeValue(1, func(old slip) (Q, error) { return Q(old), nil })
		sameSlip := grains.UpgradeValue(1, func(old slip) (slip, error) { return old, nil })
		sameText := grains.UpgradeValue(1, func(old string) (string, error) { return old, nil })
		p.step = p.step.UpgradeRequest(upgrade).UpgradeReply(sameText)
		p.spare = p.spare.UpgradeRequest(upgrade).UpgradeReply(sameText)
		p.saga = workflow.New[slip, string]("Saga").UpgradeRequest(sameSlip).UpgradeReply(sameText)
		p.jobs = p.jobs.UpgradeRequest(workflow.UpgradeJob(1, func(old slip) (Q, error) { return Q(old), nil }))
		p.runs = p.runs.UpgradeRequest(workflow.UpgradeJob(1, func(old slip) (slip, error) { return old, nil }))
		for name, s := range p.signals {
			p.signals[name] = s.Upgrade(upgrade)
		}
	}
	return p
}

func (p *sagaProgram[Q, L]) kinds() []*grains.Kind {
	settings := p.judge.root
	attempt := func(a *workflow.Attempt, in Q) (string, error) { return p.attempt(a, a, p.note, a.ID(), slip(in)) }
	parts := []workflow.Part{workflow.OnStep(p.step, attempt), workflow.OnStep(p.spare, attempt)}
	for _, s := range p.signals {
		parts = append(parts, workflow.OnSignal(s))
	}
	if settings.is("cached") {
		parts = append(parts, workflow.CacheFrom(0))
	}
	if settings.is("time limit") {
		parts = append(parts, workflow.Timeout(8*time.Second))
	}
	if settings.is("reused keys") {
		parts = append(parts, workflow.IfEnded(workflow.Replace))
	}
	limits := workflow.Limits{Retries: sagaRetries}
	limits.Ordered = settings.is("ordered")
	if settings.is("narrow queues") {
		limits.Group.Running = 1
	}
	if settings.is("rates") {
		limits.Total = workflow.Limit{Starts: 1, Per: sagaGap}
	}
	perform := func(a *workflow.Attempt, in Q) (string, error) {
		p.tell((*judge).jobStarts)
		return attempt(a, in)
	}
	if settings.is("workers") {
		perform = nil
	}
	ledger := grains.New(p.ledger,
		grains.OnWrite(p.post, p.book),
		grains.OnWrite(p.note, func(l *slipLedger, _ *grains.Turn, in slip) (none, error) {
			l.Slips = append(l.Slips, in)
			return none{}, nil
		}),
		grains.OnRead(p.list, func(l *slipLedger, _ *grains.View, _ none) ([]slip, error) { return l.Slips, nil }))
	if p.aliases {
		ledger.StoredAs("Ledger")
	}
	ofRuns := limits
	ofRuns.Retries = workflow.Retries{}
	return []*grains.Kind{ledger, p.saga.Kind(p.run, parts...), p.jobs.Kind(limits, perform), p.runs.KindFor(ofRuns, p.saga)}
}

func (p *sagaProgram[Q, L]) signal(to handles.Invoker, name, key string, value slip) error {
	_, err := p.signals[name].Call(p.process, to, key, Q(value))
	return err
}

// add adds a client's job to the queue Jobs.
func (p *sagaProgram[Q, L]) add(to handles.Invoker, j workflow.Job[slip]) error {
	_, err := p.jobs.Add.Call(p.process, to, "main", workflow.WithRequest(j, Q(j.Request)))
	return err
}

// work takes the jobs of the queue Jobs until the process ends.
func (p *sagaProgram[Q, L]) work(to handles.Invoker) {
	for p.process.Err() == nil {
		leases, err := p.jobs.Take.Call(p.process, to, "main", workflow.Take{Max: 2, Wait: 30 * time.Second})
		for _, lease := range leases {
			go p.serve(to, lease)
		}
		if err != nil || len(leases) == 0 {
			p.backOff()
		}
	}
}

// serve makes an attempt as a worker, and reports its outcome.
func (p *sagaProgram[Q, L]) serve(to handles.Invoker, lease workflow.Lease[Q]) {
	ctx, cancel := context.WithDeadline(p.process, lease.Until)
	defer cancel()
	if ctx.Err() != nil {
		return
	}
	in := slip(lease.Request)
	p.tell(func(j *judge) {
		j.jobStarts()
		j.ops[in.Label].leased = true
	})
	reply, err := p.attempt(ctx, to, p.note.IdempotencyKey(lease.ID), lease.ID, in)
	outcome := workflow.Outcome[string]{Token: lease.Token, Reply: reply}
	switch {
	case errors.Is(err, rejected):
		outcome.Fault = &workflow.Fault{Refusal: string(rejected)}
	case errors.Is(err, errReplyLost), err != nil && ctx.Err() != nil:
		outcome.Fault = &workflow.Fault{Message: err.Error()}
	case err != nil: // the job is postponed, or its write was held back
		outcome.Fault, outcome.Later = &workflow.Fault{Message: err.Error()}, 300*time.Millisecond
	}
	for ctx.Err() == nil {
		if _, err := p.jobs.Finish.Call(ctx, to, "main", outcome); err == nil || errors.Is(err, workflow.Lost) {
			return
		}
		p.backOff()
	}
	p.tell(func(j *judge) { j.ops[in.Label].leaseExpired = true })
}

func (p *sagaProgram[Q, L]) backOff() {
	select {
	case <-time.After(250 * time.Millisecond):
	case <-p.process.Done():
	}
}

// tell passes an observation to the judge, unless the process has been killed.
func (p *sagaProgram[Q, L]) tell(observe func(*judge)) {
	if p.process.Err() == nil {
		p.judge.with(observe)
	}
}

// book handles the method post.
func (p *sagaProgram[Q, L]) book(l *slipLedger, t *grains.Turn, request L) (_ string, err error) {
	in := slip(request)
	if t.Key() == "calls" {
		p.tell(func(j *judge) {
			j.attemptBegins(in, "")
			err = j.attemptEnds(in, nil)
		})
	}
	l.Slips = append(l.Slips, in)
	return in.Label, err
}

// attempt performs a step or a job.
func (p *sagaProgram[Q, L]) attempt(ctx context.Context, to handles.Invoker, note grains.WriteMethod[slip, none], id string, in slip) (_ string, err error) {
	c := p.judge.lines[in.Line]
	p.tell(func(j *judge) { j.attemptBegins(in, id) })
	takes, interrupted := c.time, ctx.Done()
	if c.is("overrunning") {
		takes += 2 * sagaRetries.Timeout
	}
	if c.is("deaf") {
		interrupted = nil
	}
	select {
	case <-time.After(takes):
	case <-p.process.Done():
	case <-interrupted:
		err = ctx.Err()
	}
	if err == nil && c.is("writing") {
		_, err = note.Call(ctx, to, "attempts", in)
	}
	p.tell(func(j *judge) { err = j.attemptEnds(in, err) })
	return in.Label, err
}

var errReplyLost = errors.New("the reply was lost")

// plannedError returns the outcome of a clause's nth complete attempt. A Retry cures each failure.
func (c *clause) plannedError(n int) error {
	switch {
	case c.is("refused") && n == 1:
		return rejected
	case c.is("broken") && n <= sagaRetries.Attempts, c.is("flaky") && n < sagaRetries.Attempts:
		return errReplyLost
	case c.is("postponed") && n <= sagaRetries.Attempts:
		return grains.Later(300 * time.Millisecond)
	default:
		return nil
	}
}

// job returns the job of a clause.
func (c *clause) job(in slip, group string, now time.Time) workflow.Job[slip] {
	j := workflow.Job[slip]{Request: in, Group: group}
	j.Interruptible = c.is("interruptible")
	if c.is("deadline") {
		j.Deadline = now.Add(sagaDeadline)
	}
	return j
}

// run is the function of the workflow.
func (p *sagaProgram[Q, L]) run(w *workflow.Run, in slip) (string, error) {
	if p.mistake == "bad code" {
		panic("a bug")
	}
	c := p.judge.lines[in.Line]
	if c.verb == "job" { // a client has added it
		if p.mistake == "bad step" {
			panic("a bug") // nobody looks after such a run, so it must not record the wrong name
		}
		result, err := p.step.With(sagaRetries).Do(w, Q(in))
		p.tell(func(j *judge) { j.got(in, result, err, time.Time{}) })
		return result, err
	}
	p.tell(func(j *judge) { j.runExists(in, w.Key()) })
	err := p.sequence(w, in, c.body)
	p.tell(func(j *judge) { j.runs[in.Label].failed = err != nil })
	if err == nil && c.is("three rounds") && w.Round() < 2 {
		err = p.saga.Again(in)
	}
	return in.Label, err
}

func (p *sagaProgram[Q, L]) sequence(w *workflow.Run, run slip, body []*clause) error {
	for _, c := range body {
		switch {
		case c.verb == "fail":
			return rejected
		case c.is("optional") && p.removals:
			p.remove(w, c)
		case c.is("optional"):
			_, _ = p.begin(w, run, c).wait()
		default:
			result, err := p.begin(w, run, c).wait()
			if err != nil && (c.verb != "wait" || !errors.Is(err, workflow.TimedOut)) {
				return err
			}
			run.Digest = crc32.ChecksumIEEE(fmt.Append(nil, run.Digest, result, w.Now()))
		}
	}
	return nil
}

// remove stands in for begin.
func (p *sagaProgram[Q, L]) remove(w *workflow.Run, c *clause) {
	names := map[string]string{
		"step": "Work", "job": "Jobs", "child": "Saga Runs Saga.Status", "wait": c.object,
		"call": "Ledger.Post NewLedger.Post", "read": "Ledger.Slips NewLedger.Slips",
	}
	for name := range strings.FieldsSeq("undo " + cmp.Or(names[c.verb], c.verb)) {
		w.Scope(c.line).Removed(name)
	}
}

// A sagaFuture is an operation that has begun. Calls, transactions and races have only wait.
type sagaFuture struct {
	future workflow.AnyFuture
	cancel func(*workflow.Run)
	wait   func() (string, error)
}

func sagaFutureOf[A any](w *workflow.Run, f workflow.Future[A]) sagaFuture {
	return sagaFuture{f, f.Cancel, func() (string, error) {
		result, err := f.Wait(w)
		return fmt.Sprint(result), err
	}}
}

func labelOf(w *workflow.Run, run slip, c *clause) string {
	return fmt.Sprintf("%s.%d%s", run.Label, c.line, "''"[:w.Round()])
}

// begin starts an operation, and tells the judge what the function asks for and what it gets.
func (p *sagaProgram[Q, L]) begin(w *workflow.Run, run slip, c *clause) sagaFuture {
	w = w.Scope(c.line)
	in := slip{Label: labelOf(w, run, c), Line: c.line, Digest: run.Digest}
	round, began := w.Round(), w.Now()
	p.tell(func(j *judge) { j.asked(in, run.Label, round, began) })
	if c.is("undone") {
		w.Undo("undo", func(w *workflow.Run) error { return p.undo(w, in) })
	}
	f := p.launch(w, run, c, in)
	return sagaFuture{f.future, f.cancel, func() (string, error) {
		result, err := f.wait()
		now := w.Now()
		p.tell(func(j *judge) { j.got(in, result, err, now) })
		return result, err
	}}
}

func (p *sagaProgram[Q, L]) launch(w *workflow.Run, run slip, c *clause, in slip) sagaFuture {
	switch c.verb {
	case "step":
		retries := sagaRetries
		if !c.is("limited") && !c.mayFail() {
			retries.Attempts = 0
		}
		step := p.step.With(retries)
		if c.is("interruptible") {
			step = step.Interruptible()
		}
		return sagaFutureOf(w, step.Go(w, Q(in)))
	case "call":
		return sagaFuture{wait: func() (string, error) { return workflow.Call(w, p.post, "calls", L(in)) }}
	case "read":
		return sagaFuture{wait: func() (string, error) {
			slips, err := workflow.Read(w, p.list, "calls", none{})
			return fmt.Sprint(len(slips)), err
		}}
	case "transact":
		return sagaFuture{wait: func() (string, error) {
			return in.Label, workflow.Transact(w, c.verb, "calls", func(txn *handles.Txn) {
				p.post.In(txn, "copies", L(in))
				p.post.In(txn, "calls", L(in))
			})
		}}
	case "job":
		return sagaFutureOf(w, p.jobs.Go(w, "main", workflow.WithRequest(c.job(in, run.Label, w.Now()), Q(in))))
	case "child":
		if c.is("queued") {
			return sagaFutureOf(w, p.runs.Go(w, "main", c.job(in, run.Label, w.Now())))
		}
		child := p.saga.Go(w, p.judge.keyOf(in.Label), in)
		if c.is("probed") {
			if s, err := workflow.Read(w, saga.Status, p.judge.keyOf(in.Label), none{}); err == nil && s.Phase == "" {
				p.tell(func(j *judge) { j.notFound(in.Label) })
			}
		}
		return sagaFutureOf(w, child)
	case "sleep":
		if c.is("deadline") {
			return sagaFutureOf(w, w.TimerUntil(c.verb, w.Now().Add(c.time)))
		}
		return sagaFutureOf(w, w.Timer(c.verb, c.time))
	case "wait":
		if c.is("deadline") {
			return sagaFutureOf(w, p.signals[c.object].GoUntil(w, w.Now().Add(c.time)))
		}
		return sagaFutureOf(w, p.signals[c.object].Go(w, c.time))
	case "branch":
		return sagaFutureOf(w, workflow.Go(w, c.verb, func(w *workflow.Run) (string, error) { return in.Label, p.sequence(w, run, c.body) }))
	default:
		return sagaFuture{wait: func() (string, error) { return p.race(w, run, c) }}
	}
}

// race starts several operations, and waits for the first or for all.
func (p *sagaProgram[Q, L]) race(w *workflow.Run, run slip, c *clause) (results string, err error) {
	all, futures := make([]sagaFuture, len(c.body)), make([]workflow.AnyFuture, len(c.body))
	began := w.Now()
	for _, late := range []bool{false, true} {
		if late && c.is("busy") {
			if err := w.Sleep("busy", sagaBusy); err != nil {
				return "", err
			}
		}
		for i, inner := range c.body {
			if late == (c.is("busy") && inner.verb == "wait") {
				all[i] = p.begin(w, run, inner)
				futures[i] = all[i].future
			}
		}
	}
	if c.verb == "first" && len(all) > 0 {
		winner := workflow.First(w, futures...)
		results, err = all[winner].wait()
		for i, f := range all {
			if won := c.body[winner]; won.verb == "sleep" && err == nil {
				p.tell(func(j *judge) { j.ops[labelOf(w, run, c.body[i])].lostAt = began.Add(won.time) })
			}
			if i == winner || c.is("keeps losers") {
				continue
			}
			f.cancel(w)
			if c.body[i].verb == "branch" { // it may hold a value of a signal until it has ended
				_, _ = f.wait()
			}
		}
		return results, err
	}
	for _, f := range all {
		result, failed := f.wait()
		results += result
		err = cmp.Or(err, failed)
	}
	return results, err
}

func (p *sagaProgram[Q, L]) undo(w *workflow.Run, of slip) (err error) {
	in := slip{Label: "undo " + of.Label, Digest: of.Digest}
	p.tell(func(j *judge) { j.asked(in, "", 0, time.Time{}) })
	if of.Line%2 == 0 {
		_, err = p.step.Do(w, Q(in))
	} else {
		_, err = workflow.Call(w, p.post, "calls", L(in))
	}
	return err
}
