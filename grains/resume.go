package grains

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
)

// The result of a task's write is kept for as long as the task's grain lists the ID that the result names. For
// resumable work, the kind answers that question instead of the inbox. So work that rests between two tasks
// needs no message, and a grain can have as much of it as its tables hold.

// MaxWorkName is the maximum length of the name of a piece of work, in bytes; see [Resumable].
//
// Audience: libraries.
const MaxWorkName = 512

// Resumable lets a grain start a task several times for one piece of work, for example when an operator
// retries it. The kind must also bind the task with [OnTask]. With the option Attempts(1), the grain decides
// about each further attempt.
//
// The function "work" returns the name of a request's work. The tasks of one grain whose work has the same
// name have the same [TaskTurn.ID], so the later ones get a replay of the earlier ones' writes. A name must
// never be used for other work, not even in another cluster; include a [Turn.ID]. If the name is empty, the
// task is an ordinary one. If it exceeds [MaxWorkName], the task ends with LIMIT.
//
// The results of the writes are kept for as long as the function "unfinished" returns true. It must do so from
// the first start until the last task has ended. It runs like a read handler, whenever a result would expire.
//
// Audience: libraries.
func Resumable[S, Q, A any](task Task[Q, A], work func(in Q) string, unfinished func(state *S, t *View, work string) bool) Part[S] {
	r := &resumption{task: task.to}
	if work != nil && unfinished != nil {
		r.work = func(in unsafe.Pointer) string { return work(load[Q](task.to.request, in)) }
		r.unfinished = func(s *state, t *View, work string) bool { return unfinished((*S)(s.value()), t, work) }
	}
	return Part[S]{part: part{resumption: r, site: caller()}}
}

// resumption is a result of Resumable with its types erased.
type resumption struct {
	task       *method
	work       func(in unsafe.Pointer) string
	unfinished func(s *state, t *View, work string) bool
}

// addResumption must follow all calls of addTask.
func (m *machine) addResumption(r *resumption, site string, report func(site, format string, args ...any)) {
	if r.task == nil || r.work == nil {
		report(site, "an argument of Resumable is nil or uninitialized")
		return
	}
	switch task := m.findTask(r.task.name); {
	case task == nil || !m.isNamed(r.task.kind) || !task.sameTypes(r.task):
		report(site, "%s is resumable, but %s has not bound that task with OnTask", r.task, m.name)
	case task.resumption != nil:
		report(site, "%s is declared twice with Resumable", r.task)
	default:
		task.resumption = r
	}
}

// workOf returns the name of a request's work, or "" if it has none.
func (task *boundTask) workOf(in unsafe.Pointer) string {
	if task.resumption == nil {
		return ""
	}
	return task.resumption.work(in)
}

// ForNewWork returns a copy of a [Resumable] task with which to start work that no earlier task has had. The first attempt
// then need not look for the writes of earlier ones, which saves a read of the store.
//
// Audience: libraries.
func (task Task[Q, A]) ForNewWork() Task[Q, A] {
	task.newWork = true
	return task
}

// KeepFor lets another grain decide how long the results of the attempt's writes are kept: for as long as that
// grain calls the given work of its [Resumable] task unfinished. Call KeepFor before the first write.
//
// Audience: libraries.
func (t *TaskTurn) KeepFor(of Name, key, task, work string) {
	t.attempt.Message = kind.MessageName(string(of), key, listedWork(task, work))
}

// Repeat makes the attempt ask again for writes that earlier tasks of its work were refused. All other writes
// still get a replay. The arguments are the [Result.Refused] of those tasks, oldest first, and every later task of
// the work must pass them too. Call Repeat before the first write.
//
// Audience: libraries.
func (t *TaskTurn) Repeat(refused ...string) { t.repeats = append(t.repeats, refused...) }

// MarkSkipped declares that the attempt returns without having tried its [Resumable] work. It then need not
// repeat the writes of earlier attempts, and is not the one run of [Task.AtMostOnce].
//
// Audience: libraries.
func (t *TaskTurn) MarkSkipped() {
	t.intents.skip()
	t.attempt.Untried.Store(true)
}

// AwaitStrays waits for the attempts that the task's grain had canceled when this one began, and that run on a former owner
// of its shard. It returns once they have returned or been abandoned, or their node is gone. It fails only if t is done.
//
// Audience: libraries.
func (t *TaskTurn) AwaitStrays() error {
	for _, ended := range t.attempt.Strays {
		select {
		case <-ended:
		case <-t.Done():
			return t.Err()
		}
	}
	return nil
}

// MarkUpgraded declares that the attempt's only write is a result of [WriteMethod.UpgradeCall], and that all other attempts
// of its [Resumable] work make the same call in some version. They then all get the result of the one that was
// applied, instead of ID_REUSED. Call MarkUpgraded before the write.
//
// Audience: libraries.
func (t *TaskTurn) MarkUpgraded() {
	t.attempt.Message = cmp.Or(kind.AsUpgraded(t.attempt.Message), t.attempt.Message)
}

// name returns the Result.Refused of a write. It is a stored format.
func (w *namedWrite) name() string {
	return strconv.FormatUint(digest([]byte(w.idempotencyKey+" "+w.Group)), 36)
}

// renameRepeated gives a write another idempotency key for each of its refusals that Repeat has set aside.
func (t *innerCalls) renameRepeated(w *namedWrite) {
	first := w.idempotencyKey
	for _, refused := range t.repeats {
		if refused == w.name() {
			w.idempotencyKey = first + "~" + refused
		}
	}
}

// nameRefused adds a kind.RefusedWrite to the error of an attempt that has given up at a refusal. If the attempt has
// written anything since, or might have gone on, another answer could add the write's effect to that of a fallback.
func (t *innerCalls) nameRefused(err error) error {
	t.naming.Lock()
	defer t.naming.Unlock()
	e, ok := err.(*failure.Error)
	if !ok || errors.Is(e, kind.ErrLater) || t.last == nil || t.last.many {
		return err
	}
	if e.Reason != failure.Refused && !strings.Contains(e.Message, t.lastWhy.Error()) {
		return err
	}
	named := *e
	named.Cause = kind.RefusedWrite(t.last.name())
	return tag.Of(e).On(&named)
}

// listedWork returns the ID under which stored results ask about a piece of work. It is a stored format.
func listedWork(task, work string) string {
	return kind.TaskPrefix + task + ":" + base64.RawURLEncoding.EncodeToString([]byte(work))
}

// workID returns the TaskTurn.ID of a piece of work at the grain with the given key.
func (task *boundTask) workID(key, work string) string {
	return kind.Identity{Of: listedWork(task.name, work), Grain: true}.ID([16]byte{}, task.stored, key)
}

// resume makes an attempt a part of its request's work, if it has any.
func (task *boundTask) resume(t *TaskTurn, in unsafe.Pointer) error {
	work := task.workOf(in)
	if len(work) > MaxWorkName {
		return failure.New(failure.Limit, "the name of the work of %s is too long: %d bytes, limit %d", task, len(work), MaxWorkName)
	}
	if work != "" {
		t.task, t.work = task, work
		t.KeepFor(Name(task.stored), t.Key(), task.name, work)
	}
	return nil
}

// askedWork returns the ID in a request of invoke.GrainMessages if it is a result of listedWork, or else "".
func askedWork(q *command) (id string) {
	if json.Unmarshal(q.GetRequest(), &id) != nil || !strings.HasPrefix(id, kind.TaskPrefix) {
		return ""
	}
	return id
}

// listWork runs the turn that says whether a piece of work is unfinished.
func (s *state) listWork(t *kind.Turn, q *command, a *answer) (changed bool, err error) {
	if t.Ended != nil {
		return s.end(t, a)
	}
	if err := s.Open(t); err != nil {
		return false, err
	}
	h := s.sharedState.machine
	seen := s.face(t)
	err = seen.try(func() error { return h.describeWork(s, seen, q, a) })
	if err == kind.ErrMiss { //nolint:errorlint // as in Apply
		return false, s.runAgain(t, q, false, h.describeWork)
	}
	return false, err
}

// describeWork is an encodedRun that lists the requested work if it is unfinished.
func (m *machine) describeWork(s *state, t *Turn, q *command, a *answer) error {
	id := askedWork(q)
	name, encoded, _ := strings.Cut(strings.TrimPrefix(id, kind.TaskPrefix), ":")
	name = strings.TrimPrefix(name, kind.UpgradedMark)
	work, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || a == nil {
		return failure.New(failure.InvalidField, "%.100q is not the ID of a message", id)
	}
	unfinished := !s.Absent() // a program that lacks the task cannot tell, and may be about to be replaced
	if task := m.findTask(name); task != nil && task.resumption != nil {
		t.begin()
		unfinished = task.resumption.unfinished(s, &t.View, string(work))
		t.end()
	}
	a.Reply, a.Encoding = []byte("[]"), asJSON
	if unfinished {
		quoted, _ := json.Marshal(id) // a string can always be encoded
		a.Reply = fmt.Appendf(nil, `[{"id":%s}]`, quoted)
	}
	return nil
}
