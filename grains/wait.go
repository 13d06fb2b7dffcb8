package grains

import (
	"errors"
	"fmt"
	"time"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// Waits declares that the method's handler may call [Turn.Wait]. The handler must not be slow. Waits changes
// the declaration for all copies of m, so call it where m is declared. It returns m.
func (m WriteMethod[Q, A]) Waits() WriteMethod[Q, A] {
	to := m.to
	to.change(to, "Waits", func() bool { return to.waits }, func() {
		to.waits = true
		to.calls.op = invoke.GrainWriteSlow
	})
	return m
}

var (
	errWaits      = errors.New("the call waits for a change of its grain")
	errCannotWait = errors.New("only the handler of a method that is declared with Waits can call Wait")
)

// Wait makes the call wait for a change of its grain, until d has passed since it first waited. If Wait
// returns an error, the handler must return it. The turn is then undone, and the handler runs again later:
//
//	if len(s.Items) == 0 {
//		return "", cmp.Or(t.Wait("", time.Minute), error(Empty))
//	}
//
// Wait returns nil once d has passed. It also does so in a message and in a transaction, which never wait.
// A waiting call has no goroutine, stores nothing, and ends with its caller. The method must be declared
// with [WriteMethod.Waits].
//
// Calls wait in lines. After a change of the grain's state or collections, the first call of each line runs
// again, in the order of their arrival. If it ends, the next one follows. If it waits again, it keeps its place.
//
// Each method has its own lines. If line is empty, the calls with the same request and user share one. Name a line
// if many different calls wait for the same condition, so that a change runs only one of them.
func (t *Turn) Wait(line string, d time.Duration) error {
	p := t.patience
	if p == nil {
		return errCannotWait
	}
	limit := min(d, MaxTaskTimeout).Milliseconds()
	if !p.mayWait || p.waited >= limit {
		return nil
	}
	p.asked = kind.Parked{Waiter: line, For: limit}
	return errWaits
}

// patience describes one run of a handler that may wait.
type patience struct {
	mayWait bool
	waited  int64       // in milliseconds
	asked   kind.Parked // zero unless Turn.Wait has returned errWaits
}

// allowWaits lets an ordinary handler call Turn.Wait. Other handlers thus pay nothing for that method.
func (h *handler) allowWaits() {
	code := h.code
	h.encoded = h.runEncoded
	h.code = func(s *state, t *Turn, in, room unsafe.Pointer) (unsafe.Pointer, error) {
		p := &patience{mayWait: t.turn.MayWait && !t.turn.Message}
		if since := t.turn.WaitingSince; since != 0 {
			p.waited = max(0, t.turn.Seen()-since)
		}
		t.patience = p
		defer func() { t.patience = nil }()
		out, err := code(s, t, in, room)
		if err != nil && p.asked.For != 0 {
			p.asked.Waiter = h.lineOf(t, p.asked.Waiter, in)
			return nil, &p.asked
		}
		return out, err
	}
}

// lineOf returns the name by which the shard knows the line of a call, given the argument of Turn.Wait.
func (h *handler) lineOf(t *Turn, line string, in unsafe.Pointer) string {
	if line != "" {
		return h.name + "/" + line
	}
	request, err := h.request.append(nil, in, h.request.own())
	if err != nil { // the call cannot be compared with others, so it waits alone
		return h.name + " " + t.ID()
	}
	return fmt.Sprintf("%s %x %s", h.name, xxhash.Sum64(request), t.info.UserName())
}

// Waiting implements kind.Waiter.
func (m *machine) Waiting() (methods []string) {
	for _, h := range m.handlers {
		if h.waits {
			methods = append(methods, h.name)
		}
	}
	return methods
}

// unbatched is the kind.Bound of a method that may wait, which only a single operation can do.
type unbatched struct{}

// Apply implements kind.Bound.
func (unbatched) Apply(kind.State, *kind.Turn, []byte, *[]byte) (changed bool, err error) {
	return false, kind.ErrDeferred
}
