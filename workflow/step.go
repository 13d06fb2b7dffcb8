package workflow

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Step is work with effects outside the run. It runs at least once, and its result is recorded once.
type Step[Q, A any] struct {
	_                         [0]func(Q) A // prevents comparison, so that fields can be added later
	name                      string       // as it is stored
	types                     codecs[Q, A]
	retries                   Retries
	interruptible, anyRequest bool
	atMostOnce                bool
}

// NewStep declares a step, which any number of workflows can bind. The name follows the rules for tasks.
//
// Audience: generated code.
func NewStep[Q, A any](name string) Step[Q, A] { return Step[Q, A]{name: name} }

// With returns a copy of s with other rules for its attempts.
func (s Step[Q, A]) With(r Retries) Step[Q, A] {
	s.retries = r
	return s
}

// StoredAs returns a copy of s for a step that was renamed. All runs keep recording it under its old name, so pending
// attempts keep their IDs, and the program can be rolled back.
func (s Step[Q, A]) StoredAs(old string) Step[Q, A] {
	s.name = old
	return s
}

// UpgradeRequest returns a copy of s that converts the requests of earlier types; see [grains.UpgradeValue]. It
// accepts a record that has such a request, as with [Step.AnyRequest].
func (s Step[Q, A]) UpgradeRequest(upgrades ...grains.ValueUpgrade[Q]) Step[Q, A] {
	s.types.requests = s.types.requests.Upgrade(upgrades...)
	return s
}

// UpgradeReply returns a copy of s that converts the recorded results of earlier types.
func (s Step[Q, A]) UpgradeReply(upgrades ...grains.ValueUpgrade[A]) Step[Q, A] {
	s.types.replies = s.types.replies.Upgrade(upgrades...)
	return s
}

// Interruptible returns a copy of s that a cancellation ends at once. The attempt's context ends too, and undo
// functions wait until the attempt has returned.
func (s Step[Q, A]) Interruptible() Step[Q, A] {
	s.interruptible = true
	return s
}

// AtMostOnce returns a copy of s whose function is not called a second time, as with [grains.Task.AtMostOnce]. Only a Retry of
// a run that has failed at the step, or whose task was dropped, starts it again.
func (s Step[Q, A]) AtMostOnce() Step[Q, A] {
	s.atMostOnce = true
	return s
}

// AnyRequest returns a copy of s that accepts its record even if that was made with another request.
func (s Step[Q, A]) AnyRequest() Step[Q, A] {
	s.anyRequest = true
	return s
}

// Go starts the step.
func (s Step[Q, A]) Go(w *Run, in Q) Future[A] {
	x := w.branch.of
	bound := x.engine.steps[s.name]
	types, isBound := bound.types.(codecs[Q, A]) // s may be a copy without the upgrades
	if !isBound {
		types = s.types
	}
	want := signature{opType: typeStep, hash: hashOf(w, s.name, in), interruptible: s.interruptible, anyRequest: s.anyRequest, atMostOnce: s.atMostOnce}
	want.upgrades = types.requests.Version() - 1
	op := w.begin(s.name, want, func(spec *launchSpec) {
		if _, err := s.retries.WithDefaults(); err != nil {
			x.block("the step %s: %v", s.name, err)
		}
		if s.atMostOnce && s.retries.Attempts > 1 {
			x.block("the step %s runs at most once, so it cannot have %d attempts", s.name, s.retries.Attempts)
		}
		spec.task, spec.retries = bound.task, s.retries
		if s.atMostOnce {
			spec.task = spec.task.AtMostOnce()
		}
		spec.job.Request = types.requests.Wrap(encode(w, s.name, in))
		spec.children = x.childrenForStep()
	})
	if op.End == 0 && !isBound {
		x.block("the step %s is not bound with OnStep, or is bound with other types", s.name)
	}
	return Future[A]{op: op, codec: types.replies, stored: resultPrefix + s.name}
}

// Do is Go followed by Wait.
func (s Step[Q, A]) Do(w *Run, in Q) (A, error) { return s.Go(w, in).Wait(w) }

// boundStep is a step that a kind has bound.
type boundStep struct {
	task  grains.Task[taskRequest, ending]
	types any // a codecs
}

// OnStep binds a step to the function that makes one attempt. A refusal ends the step, unless it has a
// delay. Any other error fails only the attempt.
//
// Audience: generated code.
func OnStep[Q, A any](s Step[Q, A], attempt func(*Attempt, Q) (A, error)) Part {
	plain := attemptWith(attempt)
	return Part{bind: func(e *engine) {
		requests := requestPrefix + s.name
		versioned := func(t *grains.TaskTurn, id string, number int, request json.RawMessage) (ending, error) {
			request, err := s.types.requests.Accept(request, e.kind, requests)
			if errors.Is(err, failure.StateTooNew) { // a rollout must not use up the attempts
				t.MarkSkipped()
				return ending{}, grains.Later(blockedDelay).Stuck("cannot read the request: " + err.Error())
			}
			if err != nil {
				return ending{}, fmt.Errorf("cannot read the request: %w", err)
			}
			end, err := plain(t, id, number, request)
			end.Reply = s.types.replies.Wrap(end.Reply)
			return end, err
		}
		e.steps[s.name] = boundStep{e.bindTask(s.name, versioned), s.types}
		e.parts = append(e.parts,
			grains.StoresWith[state](requests, s.types.requests),
			grains.StoresWith[state](resultPrefix+s.name, s.types.replies))
	}}
}

const lingeringText = "its run has canceled it, but must wait for its result; make it Interruptible, or abort the run"

// reportLingering returns the error of an attempt. If a canceled step asks to be tried later, it is listed as stuck,
// because no timeout can end it, and it may poll for something that nobody is going to do.
func (e *engine) reportLingering(t *grains.TaskTurn, path string, err error) error {
	later, ok := errors.AsType[grains.Later](err)
	if refusal, isFailure := errors.AsType[*failure.Error](err); isFailure && refusal.NotNow() {
		later, ok = grains.Later(refusal.RetryAfter), true
	}
	if !ok {
		return err
	}
	if lingers, _ := e.lingers.Call(t, t.Afresh(), t.Key(), path); !lingers { // after an error, the next attempt asks again
		return err
	}
	return errors.Join(err, later.Stuck(lingeringText))
}

func (e *engine) isLingering(_ *state, t *grains.View, path string) (bool, error) {
	op, _ := e.records.Get(t, path)
	return op.Canceled, nil
}
