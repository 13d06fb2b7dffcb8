package grainstest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
)

// Strict is like [New], but the world has the rules of a node with quern.Config.Strict, except for those that
// [Production] adds. New tests should use that.
//
// It also fails the test if work is lost: if the handler of a message panics,
// or if a message or the result of a task is stuck when the test ends.
// A task that is being retried is not lost, and is only logged, unless its retries get a replay of a
// refusal; see [grains.TaskTurn.Afresh]. A reminder is lost if its recipient's kind has not bound its method.
// When the test ends, the world runs the checks of [grains.Kind.Audit].
func Strict(tb testing.TB, kinds ...*grains.Kind) *World {
	tb.Helper()
	return open(tb, strictRules, kinds)
}

// strictness holds what a strict world has observed.
type strictness struct {
	// resultFailed maps a taskName to whether the latest handler of its result has failed.
	resultFailed sync.Map
	// replayed maps the identity of a task to a replayedRefusal, if its latest attempt has failed after one.
	replayed sync.Map
	// kinds maps the names of the deployed kinds to their engines.
	kinds sync.Map
}

// replayedRefusal describes consecutive attempts that have failed after a write was refused.
type replayedRefusal struct {
	attempts int
	err      *failure.Error
}

// attemptEnded notes the error of an attempt, which may be nil.
func (s *strictness) attemptEnded(task kind.Identity, err error) {
	stored, _ := s.replayed.LoadAndDelete(task)
	earlier, _ := stored.(replayedRefusal)
	if e, _ := errors.AsType[*failure.Error](err); tag.Replay.In(e) {
		s.replayed.Store(task, replayedRefusal{earlier.attempts + 1, e})
	}
}

// reportReplayed fails the test for each task that has been retried, and has never got past a refusal.
func (s *strictness) reportReplayed(tb testing.TB) {
	tb.Helper()
	for _, stored := range s.replayed.Range {
		if r, _ := stored.(replayedRefusal); r.attempts > 1 {
			tb.Errorf("grainstest: %d attempts of a task have failed: %v", r.attempts, r.err)
		}
	}
}

// checkReminders fails the test if a turn has sent a reminder that would get stuck when it is due.
func (k *watched) checkReminders(sent []kind.Message) {
	for _, m := range sent {
		stored, _ := k.strict.kinds.Load(m.Kind)
		to, known := stored.(engine)
		if !known || m.Due == 0 || m.Background() || m.Method == kind.MethodExpire {
			continue
		}
		if !slices.ContainsFunc(to.Handlers(), func(h kind.Handler) bool { return h.Name == m.Method }) {
			k.tb.Errorf("grainstest: the reminder to %s/%s would get stuck: %s has not bound %s as a write method", m.Kind, m.Key, m.Kind, m.Method)
		}
	}
}

type taskName struct{ grain, task string }

// isLost reports whether a stuck message is more than a task whose attempts are being retried.
func (s *strictness) isLost(m StuckMessage) bool {
	for _, stored := range s.replayed.Range {
		if r, _ := stored.(replayedRefusal); strings.HasSuffix(m.Error, r.err.Message) { // m has failed with that error
			return true
		}
	}
	stored, _ := s.resultFailed.Load(taskName{m.To, m.Method})
	failed, _ := stored.(bool)
	return !m.Task || failed
}

// StuckMessage is a message, a reminder or a task that has failed and waits for its next attempt, or a message
// that was refused and has no OnRefusal handler. A message without a recipient is one of the two.
type StuckMessage struct {
	// From and To are grains, as KIND/KEY.
	From, To string
	// Method is the name of the method or task, and Request is JSON.
	Method, Request string
	Refused, Task   bool
	// Error is the refusal, or the error of the last attempt.
	Error string
}

// String describes the message for a test's log.
func (m StuckMessage) String() string {
	what := "has failed"
	if m.Refused {
		what = "was refused"
	}
	return fmt.Sprintf("%s(%s) from %s to %s %s: %s", m.Method, m.Request, m.From, m.To, what, m.Error)
}

// Stuck waits like [World.Settle], and returns the stuck messages.
func (w *World) Stuck() []StuckMessage {
	w.tb.Helper()
	stuck, err := w.stuck(w.tb.Context())
	if err != nil {
		w.tb.Errorf("grainstest: %v", err)
	}
	return stuck
}

func (w *World) stuck(ctx context.Context) (all []StuckMessage, err error) {
	n := w.node.Load()
	if err := n.Advance(ctx, 0); err != nil {
		return nil, fmt.Errorf("grains are still busy: %w", err)
	}
	for after := ""; ; {
		page, err := n.ListFailed(ctx, after)
		if err != nil {
			return all, fmt.Errorf("cannot list the stuck messages: %w", err)
		}
		for _, m := range page.GetMessages() {
			all = append(all, StuckMessage{
				From: m.GetFrom(), To: m.GetTo(), Method: m.GetMethod(), Request: m.GetRequest(),
				Refused: m.GetStatus() == "refused", Task: m.GetTask(), Error: m.GetError(),
			})
		}
		if after = page.GetNext(); after == "" {
			return all, nil
		}
	}
}

// How long the end of a test waits for the messages that are on their way. A world that is not strict may
// have been left busy on purpose, and waits only briefly.
const (
	strictPatience  = time.Minute
	lenientPatience = 100 * time.Millisecond
)

// reportStuck is called when the test ends.
func (w *World) reportStuck() {
	patience := lenientPatience
	if w.strict != nil {
		patience = strictPatience
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(w.tb.Context()), patience)
	defer cancel()
	stuck, err := w.stuck(ctx)
	if err != nil && w.strict != nil {
		w.tb.Errorf("grainstest: %v", err)
	}
	if w.strict != nil {
		w.strict.reportReplayed(w.tb)
		w.audit(ctx)
	}
	for _, m := range stuck {
		if w.strict != nil && w.strict.isLost(m) {
			w.tb.Errorf("grainstest: a message is stuck: %v", m)
		} else {
			w.tb.Logf("grainstest: a message is stuck: %v", m)
		}
	}
}

// audit runs the checks of the deployed kinds; see [grains.Kind.Audit].
func (w *World) audit(ctx context.Context) {
	kinds, _ := hidden.Of[grains.Kind]().Engines(w.node.Load().config.Kinds) // the node has accepted them
	for _, k := range kinds {
		e, _ := k.(engine)
		if err := e.Audit(ctx, w); err != nil {
			w.tb.Errorf("grainstest: %s: %v", e.API().Name, err)
		}
	}
}

// checkRefusal fails the test if a method that declares its refusals has returned another one.
func (k *watched) checkRefusal(method string, err error) {
	e, _ := err.(*failure.Error) // a wrapped refusal fails the call
	if e == nil || e.Refusal() == "" {
		return
	}
	api := k.API()
	at := slices.IndexFunc(api.Methods, func(m kind.Signature) bool { return m.Name == method })
	if at >= 0 && len(api.Methods[at].Refusals) > 0 && !slices.Contains(api.Methods[at].Refusals, string(e.Refusal())) {
		k.tb.Errorf("%s/%s was refused with %s, which it does not declare; add it to //quern:refuses or to Refuses", api.Name, method, string(e.Refusal()))
	}
}
