package workflow

import (
	"errors"
	"log/slog"
	"sync"

	"github.com/quern-io/quern/grains"
)

// These options have no effect. As in package grains, the setting Strict refuses them. Without it, a node only warns,
// because a program that is in production may set them.
const (
	retriesOfRuns = "a queue from KindFor ignores Limits.Retries; set the retries of the workflow's steps, or its Timeout"
	idOfRunsJob   = "a job that a run awaits cannot have an ID, IfTaken, Reply or Tag; to add such a job, use workflow.Call with the queue's Add"
	noIDToTake    = "a job without an ID never replaces or follows another; set its ID, or remove IfTaken"
)

// mistakes remembers the mistakes of a kind that have been logged.
type mistakes struct{ logged sync.Map }

// report returns an error under the setting Strict. Otherwise, it warns.
func (m *mistakes) report(t *grains.Turn, text string) error {
	if t.Strict() {
		return errors.New(text)
	}
	m.warn(t, text)
	return nil
}

// warn logs a mistake once.
func (m *mistakes) warn(t *grains.Turn, text string) {
	if _, again := m.logged.LoadOrStore(text, true); !again {
		t.Log().Warn("the program probably gets a wrong result", slog.String("err", text))
	}
}

// warnOfZero logs once that the setting Strict would change the meaning of a wait.
func (m *mistakes) warnOfZero(t *grains.Turn) {
	const text = "a signal's timeout of 0 has no limit here, but expires at once in a run that begins on a strict node; use workflow.Forever or WaitUntil"
	if _, again := m.logged.LoadOrStore(text, true); !again {
		t.Log().Warn(text)
	}
}

// refusesMistakes reports whether the run began on a strict node, or is in a strict test world.
func (r *turn) refusesMistakes() bool {
	_, strictWorld := r.t.Testing()
	return r.Strict || strictWorld
}
