package grains

import (
	"context"
	"errors"

	"github.com/quern-io/quern/handles"
)

// Testing reports whether the turn runs in a world of package grainstest, and whether that world is strict. A
// library can then make checks that would cost too much on a node.
//
// Audience: libraries.
func (t *Turn) Testing() (world, strict bool) {
	return t.machine.tested, t.machine.tested && t.machine.strict
}

// Audit adds a check that a strict world of package grainstest runs when its test ends, once the world is idle. An
// error fails the test. Nodes never run the check. Audit changes k, and returns it.
//
// Audience: libraries.
func (k *Kind) Audit(check func(ctx context.Context, to handles.Invoker) error) *Kind {
	if check == nil {
		return k.Invalid(errors.New("the function passed to Audit is nil"))
	}
	return k.change(func() { *k.audits = append(*k.audits, check) })
}

// audit is an argument of Kind.Audit.
type audit = func(context.Context, handles.Invoker) error

// EnterWorld is for package grainstest, which calls it before the kind's first turn.
func (m *machine) EnterWorld() {
	m.tested = true
	for _, h := range m.handlers {
		if h.repeatable {
			h.checkRepeats()
		}
	}
}

// Audit is for package grainstest. It runs the checks of Kind.Audit.
func (m *machine) Audit(ctx context.Context, to handles.Invoker) (err error) {
	declaring.Lock()
	checks := *m.audits
	declaring.Unlock()
	for _, check := range checks {
		err = errors.Join(err, check(ctx, to))
	}
	return err
}
