package grains

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// DefaultTaskTimeout is how long an attempt of a task without [Timeout] may run after its start, and after each of its
	// successful writes to a grain other than a lock. That time doubles after each timeout, up to [MaxIdleTimeout].
	DefaultTaskTimeout = time.Minute
	// MaxIdleTimeout (2 hours) is the time at which the default timeout stops doubling.
	MaxIdleTimeout = kind.MaxIdleTimeout
	// MaxTaskTimeout (365 days) is the largest value for [Timeout].
	MaxTaskTimeout = kind.MaxTaskTimeout
	// MaxTaskReplyBytes is the maximum size of the encoded reply of a task.
	MaxTaskReplyBytes = 1 << 20
)

// Task is work that a grain starts and that runs in the background, such as a call to another
// service. A task has no access to the grain's state, so the grain keeps taking calls while the task
// runs. Q is the task's request type and A is its reply type, as in [WriteMethod].
type Task[Q, A any] struct {
	_  [0]func(Q) A // prevents comparison, so that fields can be added later; see also erase.go
	to *method

	taskRules

	supervised bool
	unvarying  bool
}

// taskRules has the options of a task that take effect when it is started.
type taskRules struct {
	retries    Retries
	newWork    bool
	atMostOnce bool

	reportsCancellation bool
}

// NewTask declares a task of a kind. The task's name consists of letters, digits and underscores,
// and may equal the name of one of the kind's methods. Bind the task's code with [OnTask].
//
// Audience: generated code.
func NewTask[Q, A any](kind Name, name string) Task[Q, A] {
	return Task[Q, A]{to: newMethod[Q, A](kind, name, true, caller())}
}

// Start starts the task on behalf of t's grain, once the turn is durable. The task runs at least
// once, even across crashes and shard moves. A failed attempt is retried, with a delay that grows
// from one second to five minutes. The task ends when an attempt succeeds or returns a
// failure.Refusal, or when the limit set by [Attempts] is reached. The grain then receives the
// [Result], exactly once.
//
// The options are [Named], [Timeout], [Attempts], [Backoff], [OnBehalfOf], and either [After] or [At], which
// delay the first attempt. [Turn.Cancel] and [Turn.Delete] cancel a task, and so does starting a task or
// sending a message under the same name. Canceling a task ends its context. The grain receives no
// result from a canceled task, unless the task has [Task.ReportsCancellation].
//
// A task counts as one of the grain's pending messages. Start fails the turn under the same
// conditions as [WriteMethod.Send].
func (task Task[Q, A]) Start(t AnyTurn, in Q, options ...SendOption) {
	task.to.start(t, place(task.to.request, in, nil), task.taskRules, options)
}

// start implements Task.Start.
func (m *method) start(t AnyTurn, in unsafe.Pointer, rules taskRules, options []SendOption) {
	message := kind.Message{
		Key: t.Key(), Timeout: DefaultTaskTimeout.Milliseconds(), IdleTimeout: true,
		NewWork: rules.newWork, AtMostOnce: rules.atMostOnce, ReportsCancellation: rules.reportsCancellation,
	}
	err := rules.retries.apply(&message)
	if err == nil {
		err = m.send(t, &message, in, nil, options)
	}
	if err != nil {
		t.more().fail(fmt.Errorf("cannot start task %s: %w", m, err))
	}
}

// AtMostOnce returns a copy of the task whose function is never called a second time, for a system that takes no
// idempotency key. Declare it with the mark "//quern:with AtMostOnce()".
//
// Whatever the function returns ends the task, even [Later]. If the attempt is interrupted, as by a crash, the
// task ends with OUTCOME_UNKNOWN. So does a task that a restore or an import has brought back, because it may have run since.
// A limit of more than one attempt fails the turn that starts the task.
func (task Task[Q, A]) AtMostOnce() Task[Q, A] {
	task.atMostOnce = true
	return task
}

// ReportsCancellation returns a copy of the task whose grain gets a [Result] even if the task is canceled, so that one handler
// sees every end. Declare it with the mark "//quern:with ReportsCancellation()".
//
// The result arrives once, and only after a running attempt has returned or has been abandoned. Its error is CANCELED, whatever
// the attempt has returned. A grain that is deleted or purged gets no result.
func (task Task[Q, A]) ReportsCancellation() Task[Q, A] {
	task.reportsCancellation = true
	return task
}

// Timeout limits each attempt of a task to d, which must be between 1 ms and [MaxTaskTimeout]. The
// attempt's context ends after that time, whatever the attempt has written. An attempt that has not returned five
// seconds later is abandoned, and counts as failed. For the default, see [DefaultTaskTimeout]. In contrast,
// workflow.Timeout limits a whole run.
func Timeout(d time.Duration) SendOption { return SendOption{is: optionTimeout, duration: d} }

// AfterTimeouts gives a task the default timeout as it is after n timeouts. It is for a grain that does its own retrying;
// see [Task.Supervised].
//
// Audience: libraries.
func AfterTimeouts(n int) SendOption { return SendOption{is: optionTimeouts, number: n} }

// Attempts ends a task when n of its attempts have failed; n must be at least 1. The task's
// [Result] then has the error of the last attempt. By default there is no limit.
//
// An attempt that is interrupted, as by a crash or a shutdown, does not count as failed, so
// a task may run more than n times; see [Task.AtMostOnce]. Nor does one that returns [Later], or that fails because Quern
// has turned away one of its calls, as it does in read-only mode. A task that keeps crashing its node
// is delayed, or parked until an operator retries it, regardless of n.
func Attempts(n int) SendOption { return SendOption{is: optionAttempts, number: n} }

// Backoff sets the delay after a task's first failed attempt, and the longest delay. Both must be
// between 1 ms and 30 days. The delay doubles with each failure, and jitter shortens it by up to half.
// The default is Backoff(time.Second, 5*time.Minute). An attempt can ask for a longer delay by
// returning an error made with [failure.Error.After].
func Backoff(first, longest time.Duration) SendOption {
	return SendOption{is: optionBackoff, duration: first, longest: longest}
}

// Result is the outcome of a task.
type Result[Q, A any] struct {
	// Name is the name that was set with [Named], if any. ID is the task's [TaskTurn.ID].
	Name, ID string
	Request  Q
	// Reply is the task's reply if Err is nil, and the zero value otherwise.
	Reply A
	// Err is nil or a *failure.Error. Use errors.Is to test for a refusal that the task returned. If
	// the task ran out of attempts, the reason is HANDLER_FAILED, or DEADLINE_EXCEEDED if the last
	// attempt timed out. It is also HANDLER_FAILED if the reply could not be encoded, and LIMIT if the reply or the
	// refusal was too large. For OUTCOME_UNKNOWN, see [Task.AtMostOnce], and for CANCELED,
	// [Task.ReportsCancellation]. RetryAfter is the delay for which the last attempt has asked.
	Err error
	// Excused is set if the attempt of a [Task.Supervised] task does not count as failed; see [Attempts].
	Excused bool
	// Stuck is set if such an attempt should be reported nevertheless; see [Later.Stuck].
	Stuck bool
	// Refused names the task's last write if the refusal of that write has caused Err; see [TaskTurn.Repeat].
	Refused string
}

// TaskTurn is passed to each attempt of a task. TaskTurn implements context.Context. The context is
// done when the attempt times out, when the task is canceled, when the node stops or loses the grain's shard
// without a handover, and when the attempt has returned. A planned move of the shard does not end it. It has a deadline only with [Timeout]. The methods of TaskTurn are safe for concurrent use.
//
// Test context.Cause with errors.Is to learn why the context is done. After failure.Canceled, the task
// is over. After failure.Stopping or failure.Moving, it will run again. In these three cases, the
// attempt's result is dropped. After a timeout, the cause is context.DeadlineExceeded.
type TaskTurn struct {
	context.Context
	innerCalls

	of      Name
	machine *machine
	attempt *kind.TaskRun
	task    *boundTask // nil unless the attempt belongs to a piece of resumable work
	work    string
	// ownsTime is set if the task's grain decides when attempts begin, so that Began must be exact.
	ownsTime bool
	once     sync.Once
	id       string
}

var _ handles.Invoker = (*TaskTurn)(nil)

// Key returns the key of the grain that started the task.
func (t *TaskTurn) Key() string { return t.attempt.Key }

// ID returns a string of 26 letters and digits that uniquely identifies the task, across all
// clusters. Every attempt has the same ID, so you can pass the ID to other systems as an idempotency
// key. The ID is also the default owner of locks that the task acquires. The tasks for one piece of
// [Resumable] work share their ID.
func (t *TaskTurn) ID() string {
	t.once.Do(func() {
		if t.task != nil {
			t.id = t.task.workID(t.Key(), t.work)
		} else {
			t.id = t.ownID()
		}
	})
	return t.id
}

// ownID returns an ID that the task shares with no other.
func (t *TaskTurn) ownID() string { return t.run.Identity.ID(t.attempt.Cluster, "", "") }

// Attempt returns the number of this attempt. The numbers of a task's attempts start at 1 and
// increase. No number is used twice, not even after a crash, but a crash may cause a number to be
// skipped. A task that needs more than 2^31 - 1 attempts ends with LIMIT.
func (t *TaskTurn) Attempt() int { return int(t.attempt.Attempt) }

// Began returns the time at which this attempt began, by the clock of [View.Now]. An attempt that is given an earlier one's
// replies also gets its time, unless the task is [Task.Supervised]; see [SlowTurn.Invoke].
func (t *TaskTurn) Began() time.Time {
	began := t.attempt.Began
	if !t.ownsTime {
		began = t.intents.clock(askStart, began)
	}
	return time.UnixMilli(began).UTC()
}

// Log returns the node's logger, with the grain's kind and key and the attempt's number as
// attributes.
func (t *TaskTurn) Log() *slog.Logger {
	return t.attempt.Log.With(slog.String("kind", string(t.of)), slog.String("key", t.Key()), slog.Int("attempt", t.Attempt()))
}

// Invoke implements [handles.Invoker], so that a task can call grains through t, including its own
// grain. As in [SlowTurn.Invoke], every attempt must make the same writes to a grain in the same order, and
// gets a replay of their first replies and refusals. For a write that attempts may omit, or that each must make again,
// use [TaskTurn.Afresh].
//
// The task's own grain rejects a write with FENCED_TOKEN if the task was canceled, or if this
// attempt has been abandoned or interrupted. In the last two cases, so does a write to another grain that no
// attempt has begun before, unless it goes through Afresh.
func (t *TaskTurn) Invoke(ctx context.Context, op *handles.Operation) error {
	return t.invoke(ctx, t.attempt.Invoker, t, op, nil)
}

// InvokeAll runs the operations of a [handles.Batch]; see [SlowTurn.InvokeAll].
func (t *TaskTurn) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	t.invokeAll(ctx, t.attempt.Invoker, t, ops)
}

// asCaller implements signer.
func (t *TaskTurn) asCaller() *quernv1.GrainCaller {
	return &quernv1.GrainCaller{Kind: string(t.of), Key: t.Key(), Id: t.ID(), Task: t.attempt.Ticket, Attempt: t.attempt.Attempt}
}

// OnTask binds a task to its code. The function "run" is one attempt. It runs on its own goroutine,
// may block, and should return when t is done. If it returns a failure.Refusal, the task ends. Any
// other error, or a panic, fails only the attempt. Attempts of one task can overlap after an
// interruption.
//
// The function "done" receives the task's result in a turn of the grain. If that function returns
// an error, its changes are rolled back and it is retried like the handler of a message; the task
// does not run again.
//
// Audience: generated code.
func OnTask[S, Q, A any](task Task[Q, A], run func(t *TaskTurn, in Q) (A, error), done func(state *S, t *Turn, r Result[Q, A]) error) Part[S] {
	m := task.to
	bound := &boundTask{handler: newHandler(m, "handler", done, run == nil || done == nil), supervised: task.supervised, unvarying: task.unvarying}
	bound.attempt = func(t *TaskTurn, in unsafe.Pointer) (unsafe.Pointer, error) {
		out, err := run(t, load[Q](m.request, in))
		if !isNil(err) {
			return nil, err
		}
		return place(m.reply, out, nil), nil
	}
	bound.done = func(s *state, t *Turn, r erasedResult) error {
		return done((*S)(s.value()), t, Result[Q, A]{
			Name: r.Name, ID: r.ID, Request: load[Q](m.request, r.Request), Reply: load[A](m.reply, r.Reply),
			Err: r.Err, Excused: r.Excused, Stuck: r.Stuck, Refused: r.Refused,
		})
	}
	return Part[S]{part: part{task: bound, site: caller()}}
}

// erasedResult is a Result that holds the addresses of the request and the reply.
type erasedResult = Result[unsafe.Pointer, unsafe.Pointer]

// boundTask is a task with its code, with the state, request and reply types erased. It implements
// kind.Task. The embedded handler only describes the task's types; it is never run.
type boundTask struct {
	*handler

	attempt    func(t *TaskTurn, in unsafe.Pointer) (out unsafe.Pointer, err error)
	done       func(s *state, t *Turn, r erasedResult) error
	supervised bool
	unvarying  bool

	// Each machine has its own copy of the task, in which it sets these fields.
	stored     string   // the name under which the kind is stored
	dropped    []string // see Kind.Drops
	machine    *machine
	resumption *resumption // nil unless the task is resumable
}

// deliver decodes the result of the task q, and runs the function that receives the result.
func (task *boundTask) deliver(s *state, t *Turn, q *command, ended *kind.TaskResult) (err error) {
	m, r := task.method, erasedResult{Name: ended.Name, Excused: ended.Excused, Refused: string(ended.Refused)}
	if r.Request, _, err = m.decode(q, nil); err != nil {
		return err
	}
	if ended.Err != nil {
		r.Err = ended.Err
		r.Stuck = tag.Stuck.In(ended.Err)
	}
	t.begin() // an upgrade is the user's code
	if work := task.workOf(r.Request); work != "" {
		r.ID = task.workID(t.key, work)
	} else {
		r.ID = ended.Identity.ID(ended.Cluster, "", "")
	}
	if r.Err == nil {
		if r.Reply, err = task.decodeReply(ended.Reply); err != nil {
			t.end()
			return m.replies.unreadable(m, err)
		}
	}
	err = task.done(s, t, r)
	t.end()
	if isNil(err) {
		return nil
	}
	return failure.New(failure.HandlerFailed, "the result handler of the task %s failed: %s", m, excerpt(err))
}

// decodeReply decodes the stored reply of the task.
func (task *boundTask) decodeReply(b []byte) (unsafe.Pointer, error) {
	b, err := task.replies.current(b)
	if err != nil {
		return nil, err
	}
	reply := task.reply.empty()
	complete, err := task.reply.decodeStored(b, reply)
	if err != nil || complete {
		return reply, err
	}
	return reply, input{shape.Result, task.name, task.dropped}.check(task.reply, b)
}

// Versions implements kind.Task.
func (task *boundTask) Versions() (request, reply uint32) {
	return task.requests.version, task.replies.version
}

// Supervised implements kind.Task.
func (task *boundTask) Supervised() bool { return task.supervised }

// Run implements kind.Task.
func (task *boundTask) Run(ctx context.Context, run *kind.TaskRun) ([]byte, error) {
	m := task.method
	q, err := m.currentCommand(&command{Request: run.Request})
	if err == nil {
		err = m.checkMessage(q, shape.Task, task.dropped)
	}
	if err != nil {
		run.Untried.Store(true)
		return nil, err
	}
	t, in, as, err := task.beginPass(ctx, run, q, nil)
	if err != nil {
		run.Untried.Store(true)
		return nil, err
	}
	defer func() { run.Remark = t.replayRemark() }() // in case of a panic
	var out unsafe.Pointer
	if t.intents.try(func() { out, err = task.attempt(t, in) }) && !run.AtMostOnce {
		replay, in, _, wrong := task.beginPass(ctx, run, q, t)
		if wrong != nil {
			return nil, wrong
		}
		t = replay
		out, err = task.attempt(t, in)
	}
	if omission := t.intents.end(err); omission != nil {
		return nil, omission
	}
	if err != nil {
		return nil, t.nameRefused(t.explainReplay(t.explainStall(t.attemptError(m, err))))
	}
	run.Unfinished.Store(t.intents.isSkipped())
	reply, err := m.reply.append(kind.AppendVersion(nil, m.replies.version), out, as)
	switch {
	case err != nil:
		return nil, tag.Wrote.On(failure.Wrap(kind.ErrUnencodable, failure.HandlerFailed, "the task %s has succeeded, but its reply cannot be encoded: %v", m, err))
	case len(reply) > MaxTaskReplyBytes:
		return nil, failure.New(failure.Limit, "the reply of the task %s is too large: %d bytes, limit %d; %s", m, len(reply), MaxTaskReplyBytes, kind.EncodedSizes)
	}
	return reply, nil
}

// beginPass decodes the request, and returns the turn of an attempt. If discarded is not nil, the turn is its replay; see intents.go.
func (task *boundTask) beginPass(ctx context.Context, run *kind.TaskRun, q *command, discarded *TaskTurn) (t *TaskTurn, in unsafe.Pointer, as encoding, err error) {
	if in, as, err = task.decode(q, nil); err != nil {
		return nil, nil, as, failure.New(failure.HandlerFailed, "%s", excerpt(err))
	}
	t = &TaskTurn{of: task.kind, machine: task.machine, attempt: run, ownsTime: task.supervised}
	t.program = task.machine.program
	t.Context = t.prepare(ctx, &run.SlowRun, run.Kind, run.Key)
	if err := task.resume(t, in); err != nil {
		return nil, nil, as, err
	}
	run.Unfinished.Store(t.task != nil)
	switch {
	case task.unvarying:
		return t, in, as, nil
	case discarded != nil:
		t.intents.follow(&discarded.intents)
		t.fresh = discarded.countFresh() // the keys of both passes begin with the attempt's number
	default:
		if err := t.intents.open(ctx, &run.SlowRun, t, t.task != nil && !run.NewWork); err != nil {
			return nil, nil, as, failure.New(failure.HandlerFailed, "%s cannot read the writes of its earlier attempts: %s", task.method, excerpt(err))
		}
		t.intents.replays = t.intents.replays || run.AtMostOnce // a fresh pass could be discarded, and a replay would follow it
	}
	t.Context = t.intents.begin(t.Context, &run.SlowRun, t, task.method)
	return t, in, as, nil
}

// explainStall makes an attempt that has asked to be repeated count as stuck, if its replay may never get any further.
func (t *TaskTurn) explainStall(err error) error {
	e, ok := err.(*failure.Error)
	if !ok || !errors.Is(e, kind.ErrLater) {
		return err
	}
	later, reason := Later(e.RetryAfter), t.intents.stalled()
	if reason == "" {
		return err
	}
	return later.forRuntime(later.Stuck(reason), t.replayRemark())
}

// attemptError converts the error of an attempt into the error for the runtime; see kind.Task.
func (t *TaskTurn) attemptError(m *method, err error) error {
	switch e := refusalIn(err); {
	case e.NotNow():
		return Later(e.RetryAfter).forRuntime(err, t.replayRemark())
	case e != nil:
		return checkRefusal(m, e, failure.Limit)
	}
	if later, ok := errors.AsType[Later](err); ok {
		return later.forRuntime(err, t.replayRemark())
	}
	if e, _ := errors.AsType[*failure.Error](err); e.NotNow() { // unlike a call's final refusal, it may be wrapped, because it ends nothing
		return Later(longestDelay(err)).forRuntime(err, t.replayRemark())
	}
	return tag.Inherited(err).On(failure.New(failure.HandlerFailed, "%s: %s", m, excerpt(err)).After(longestDelay(err)))
}

// longestDelay returns the longest RetryAfter in the errors' trees.
func longestDelay(errs ...error) (d time.Duration) {
	for _, err := range errs {
		switch e := err.(type) {
		case *failure.Error:
			if e != nil {
				d = max(d, e.RetryAfter, longestDelay(e.Cause))
			}
		case interface{ Unwrap() error }:
			d = max(d, longestDelay(e.Unwrap()))
		case interface{ Unwrap() []error }:
			d = max(d, longestDelay(e.Unwrap()...))
		}
	}
	return d
}

func (m *machine) addTask(task *boundTask, site string, report func(site, format string, args ...any)) {
	if other := m.findTask(task.name); other != nil {
		report(site, "%s has two tasks named %s, which are declared at %s and %s", m.name, task.name, other.site, task.site)
	}
	m.checkHandler(task.handler, site, report)
	own := *task
	own.stored, own.dropped = string(m.stored), m.dropped
	own.machine = m
	m.tasks = append(m.tasks, &own)
}

// findTask returns the task with the given name, or nil if there is none.
func (m *machine) findTask(name string) *boundTask {
	if at := slices.IndexFunc(m.tasks, func(task *boundTask) bool { return task.name == name }); at >= 0 {
		return m.tasks[at]
	}
	return nil
}

// TaskNames implements kind.Tasker.
func (m *machine) TaskNames() (names []string) {
	for _, task := range m.tasks {
		names = append(names, task.name)
	}
	return names
}

// Task implements kind.Tasker.
func (m *machine) Task(name string) kind.Task {
	if task := m.findTask(name); task != nil {
		return task
	}
	return nil
}

// taskEnded runs the handler that receives the result of a task.
func (s *state) taskEnded(t *kind.Turn, q *command) (changed bool, err error) {
	shared, name, result := s.sharedState, strings.TrimPrefix(q.GetMethod(), kind.TaskPrefix), t.Result
	task := shared.findTask(name)
	if task == nil {
		return false, failure.New(failure.UnknownMethod, "%s has no task %s", shared.name, name)
	}
	return s.react(t, q, task.method, shared.taskIndex(task), func(s *state, t *Turn, q *command, _ *answer) error {
		return task.deliver(s, t, q, result)
	})
}
