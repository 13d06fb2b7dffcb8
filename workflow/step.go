package workflow

import (
	"reflect"

	"github.com/quern-io/quern/grains"
)

// Step is work with effects outside the run. It runs at least once, and its result is recorded once.
type Step[Q, A any] struct {
	_                         [0]func(Q) A // prevents comparison, so that fields can be added later
	name                      string
	retries                   Retries
	interruptible, anyRequest bool
}

// NewStep declares a step, which any number of workflows can bind. The name follows the rules for tasks.
func NewStep[Q, A any](name string) Step[Q, A] { return Step[Q, A]{name: name} }

// With returns a copy of s with other rules for its attempts.
func (s Step[Q, A]) With(r Retries) Step[Q, A] {
	s.retries = r
	return s
}

// Interruptible returns a copy of s that a cancellation ends at once. The attempt's context ends too.
func (s Step[Q, A]) Interruptible() Step[Q, A] {
	s.interruptible = true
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
	want := wish{as: typeStep, hash: hashOf(w, s.name, in), interruptible: s.interruptible, anyRequest: s.anyRequest}
	op := w.begin(s.name, want, func(o *order) {
		if _, err := s.retries.WithDefaults(); err != nil {
			x.block("the step %s: %v", s.name, err)
		}
		o.task, o.retries = bound.task, s.retries
		o.job.Request = encode(w, s.name, in)
	})
	if op.End == 0 && bound.declared != reflect.TypeFor[Step[Q, A]]() {
		x.block("the step %s is not bound with OnStep, or is bound with other types", s.name)
	}
	return Future[A]{op: op}
}

// Do is Go followed by Wait.
func (s Step[Q, A]) Do(w *Run, in Q) (A, error) { return s.Go(w, in).Wait(w) }

// boundStep is a step that a kind has bound.
type boundStep struct {
	task     grains.Task[taskRequest, ending]
	declared reflect.Type
}

// OnStep binds a step to the function that makes one attempt. A refusal ends the step. Any other error
// fails only the attempt.
func OnStep[Q, A any](s Step[Q, A], attempt func(*Attempt, Q) (A, error)) Part {
	return Part{bind: func(e *engine) {
		e.steps[s.name] = boundStep{e.bindTask(s.name, attemptWith(attempt)), reflect.TypeFor[Step[Q, A]]()}
		e.parts = append(e.parts, grains.Stores[state, Q]("request_"+s.name), grains.Stores[state, A]("result_"+s.name))
	}}
}
