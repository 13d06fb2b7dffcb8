package grains

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
)

const maxRetryDelay = 30 * 24 * time.Hour

// Retries says how the attempts of a task, a step or a job are repeated; see [Timeout], [Attempts] and [Backoff].
// Zero fields have the defaults: [DefaultTaskTimeout], no limit on attempts, and a delay that grows from
// a second to five minutes.
//
// Declare the rules with a mark above the method, such as "//quern:retries attempts=5 timeout=30s", from which the
// generator writes [Task.With]. The options of [Task.Start] override them for one start.
type Retries struct {
	Timeout        time.Duration `json:",omitempty"` // for a queue's worker, the length of its lease
	Attempts       int           `json:",omitempty"`
	First, Longest time.Duration `json:",omitempty"`
}

// WithDefaults returns a copy of r with all its durations set, or an error if no task can follow r.
//
// Audience: libraries.
func (r Retries) WithDefaults() (Retries, error) {
	r.Timeout = cmp.Or(r.Timeout, DefaultTaskTimeout)
	r.Longest = cmp.Or(r.Longest, max(r.First, 5*time.Minute))
	r.First = cmp.Or(r.First, min(r.Longest, time.Second))
	switch {
	case r.Timeout < time.Millisecond || r.Timeout > MaxTaskTimeout:
		return r, fmt.Errorf("invalid timeout %v: must be between 1ms and %v", r.Timeout, MaxTaskTimeout)
	case r.Attempts < 0:
		return r, fmt.Errorf("invalid number of attempts %d: must not be negative", r.Attempts)
	case r.First < time.Millisecond || r.Longest < r.First || r.Longest > maxRetryDelay:
		return r, fmt.Errorf("invalid delays from %v to %v: must be in order, and between 1ms and 30 days", r.First, r.Longest)
	default:
		return r, nil
	}
}

// apply gives the rules to the message that starts a task.
func (r Retries) apply(to *kind.Message) error {
	full, err := r.WithDefaults()
	if err == nil && r.Timeout != 0 {
		err = Timeout(r.Timeout).limitTask(to)
	}
	if err == nil && r.Attempts != 0 {
		err = Attempts(r.Attempts).limitTask(to)
	}
	if err == nil && (r.First != 0 || r.Longest != 0) {
		err = Backoff(full.First, full.Longest).setBackoff(to)
	}
	return err
}

// With returns a copy of the task whose [Task.Start] follows other rules. The options of Start override them.
//
// Audience: generated code.
func (task Task[Q, A]) With(r Retries) Task[Q, A] {
	task.retries = r
	return task
}

// Supervised returns a copy of the task for a grain that does its own retrying. If [OnTask] binds that copy, the
// task ends with its first attempt that returns or times out, and [Result.Excused] says whether the attempt counts.
// After [Later], the result's error is OVERLOADED. A task that keeps crashing its node ends with LIMIT.
//
// Audience: libraries.
func (task Task[Q, A]) Supervised() Task[Q, A] {
	task.supervised = true
	return task
}

// Unvarying returns a copy of the task whose attempts make the same writes, whatever they read. If [OnTask] binds that
// copy, the writes are not recorded before they are made, which saves a commit for each. Nothing then notices an omitted write.
//
// Audience: libraries.
func (task Task[Q, A]) Unvarying() Task[Q, A] {
	task.unvarying = true
	return task
}

// Later is the error with which an attempt of a task, a step or a job asks to be repeated after a delay:
//
//	return "", grains.Later(time.Hour)
//
// The attempt has not failed, so it does not count toward the limit on attempts, and is not reported. The delay
// is at most 30 days. One of less than a millisecond means a second. The error may be wrapped. A refusal that has a delay
// has the same effect; see [failure.Error.NotNow].
//
// The next attempt gets a replay of this attempt's writes, so poll a grain through [TaskTurn.Afresh]. If any other write
// was refused, the error counts as a result of [Later.Stuck].
type Later time.Duration

func (l Later) Error() string { return "try again in " + l.delay().String() }

func (l Later) delay() time.Duration {
	if time.Duration(l) < time.Millisecond {
		return time.Second
	}
	return min(time.Duration(l), maxRetryDelay)
}

// Stuck returns an error that is like l, except that the work may need an operator. The node logs the reason, and lists
// the task as stuck, or the job as failing.
func (l Later) Stuck(reason string) error { return stuckLater{l, reason} }

const stuckNote = ", but the work may never end"

type stuckLater struct {
	later  Later
	reason string
}

func (s stuckLater) Error() string { return s.later.Error() + stuckNote + ": " + s.reason }
func (s stuckLater) Unwrap() error { return s.later }

// forRuntime returns an error that wraps l as an error of kind.Task.Run. The remark is from innerCalls.replayRemark.
func (l Later) forRuntime(err error, remark string) *failure.Error {
	text := l.Error()
	var tags tag.Set
	if remark != "" {
		text += stuckNote
		tags = tag.Stuck | tag.Replay
	}
	if stuck, ok := errors.AsType[stuckLater](err); ok {
		text = excerpt(stuck)
		tags |= tag.Stuck
	}
	return tags.On(failure.Wrap(kind.ErrLater, failure.Overloaded, "%s%s", text, remark).After(l.delay()))
}
