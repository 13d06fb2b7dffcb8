package workflow

import (
	"encoding/json"
	"time"

	"github.com/quern-io/quern/grains"
)

const maxSignals = 1000

// Signal is a method that passes a value to a run. The run keeps the values of each signal in order until
// it waits for them. The reply is true if the run was already waiting. The refusals are NotFound, Ended,
// Full and TooLarge.
type Signal[V any] struct {
	grains.WriteMethod[V, bool]

	kind grains.Name
	name string
}

// NewSignal declares a signal of the workflow with the given kind.
func NewSignal[V any](kind grains.Name, name string) Signal[V] {
	m := grains.Write[V, bool](kind, name).Refuses(NotFound, Ended, Full, TooLarge)
	return Signal[V]{WriteMethod: m, kind: kind, name: name}
}

// Go begins to wait for the next value. The future fails with TimedOut after the timeout, unless that is 0.
// Waiting for one signal twice at the same time blocks the run.
func (s Signal[V]) Go(w *Run, timeout time.Duration) Future[V] {
	x := w.branch.of
	op := w.begin(s.name, wish{as: typeSignal, kind: grains.Name(s.name)}, func(o *order) { o.delay = timeout })
	if op.End == 0 && x.engine.signals[s.name] != s.kind {
		x.block("the signal %s/%s is not bound with OnSignal", s.kind, s.name)
	}
	return Future[V]{op: op}
}

// Wait is Go followed by Wait.
func (s Signal[V]) Wait(w *Run, timeout time.Duration) (V, error) { return s.Go(w, timeout).Wait(w) }

// OnSignal lets the workflow receive a signal.
func OnSignal[V any](s Signal[V]) Part {
	return Part{bind: func(e *engine) {
		e.signals[s.name] = s.kind
		receive := func(r *turn, value V) (bool, error) {
			encoded, err := grains.Marshal(value)
			if err != nil {
				return false, err
			}
			return r.signal(s.name, encoded)
		}
		e.parts = append(e.parts, onWrite(e, s.WriteMethod, receive), grains.Stores[state, V]("signal_"+s.name))
	}}
}

// signal gives a value to the wait that is pending, or keeps it.
func (r *turn) signal(name string, value json.RawMessage) (waited bool, err error) {
	switch {
	case r.Phase == "":
		return false, r.errNoRun()
	case r.Phase.Final():
		return false, Ended.Refuse("the run has ended")
	case len(value) > maxValueBytes:
		return false, TooLarge.Refuse("%s", errLimit("the signal", len(value)).Message)
	}
	if path, waiting := r.Waits[name]; waiting {
		if wait, ok := r.awaited(path, r.idOf(path)); ok {
			r.t.Cancel(r.idOf(path))
			r.finish(path, wait, value, nil)
			return true, nil
		}
	}
	if r.unread.Len(r.t) >= maxSignals {
		return false, Full.Refuse("the run has %d unread signals", maxSignals)
	}
	r.Signals++
	r.unread.Put(r.t, signalKey{name, r.Signals}, value)
	return false, nil
}
