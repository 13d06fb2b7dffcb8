package grains

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/values/jsonvalue"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// Repeatable declares that running a call of the method twice is harmless, as it is for a sensor's reading. The
// calls are as durable as any, and are retried in the same way, but store no result under their idempotency keys. A
// retry runs the handler again, with the same [Turn.ID].
//
// A retry can arrive after a newer call, and must not undo it. So put a time or a number into the request:
//
//	if p.At.After(c.Position.At) {
//		c.Position = p
//	}
//
// A test world repeats each call, and fails it if the repeat has an effect or an error. It also repeats
// a call after the next one.
//
// Messages, transactions, and the calls of slow handlers, tasks and workflows still take effect exactly once, except for those
// through [TaskTurn.Afresh]. The handler must not be slow, and must not wait. Repeatable changes the declaration for all copies of m, so call it where m
// is declared. It returns m.
func (m WriteMethod[Q, A]) Repeatable() WriteMethod[Q, A] {
	to := m.to
	to.change(to, "Repeatable", func() bool { return to.repeatable }, func() { to.repeatable = true })
	return m
}

// repeatChecker runs the handler of a repeatable method in a test world. The repeats run within the call's turn,
// and leave no changes.
type repeatChecker struct {
	*method

	code func(s *state, t *Turn, in, room unsafe.Pointer) (unsafe.Pointer, error) // see handler.code
	// latest maps the key of a grain to its latest *checkedCall.
	latest sync.Map
}

// checkedCall is a call whose handler has succeeded.
type checkedCall struct {
	request []byte
	id      string
	info    *callinfo.Info
	state   []byte // the JSON of the state after the call
}

// checkRepeats makes a handler check that it is repeatable.
func (h *handler) checkRepeats() {
	checker := &repeatChecker{method: h.method, code: h.code}
	h.code, h.encoded = checker.run, h.runEncoded
}

// run is a handler.code.
func (r *repeatChecker) run(s *state, t *Turn, in, room unsafe.Pointer) (unsafe.Pointer, error) {
	request, err := r.request.append(nil, in, r.request.own())
	if err != nil || t.turn.Message || t.info.NeedsResult() {
		return r.code(s, t, in, room)
	}
	t.clock.readTimed = true // a repeat replaces its entries on purpose, and growsWithTime finds the keys that come from Now
	before := t.machine.stateJSON(s)
	out, err := r.code(s, t, in, room)
	if err != nil || t.deleted || t.wrong != nil {
		return out, err
	}
	current := &checkedCall{request: request, id: t.ID(), info: t.info, state: t.machine.stateJSON(s)}
	if current.state == nil { // the turn fails, and names the cause
		return out, nil
	}
	if table := r.growsWithTime(t, current); table != "" {
		return nil, failure.New(failure.HandlerFailed, "%s is declared as repeatable, but a retry at another time adds another entry to %s; "+
			"take the key from the request instead of t.Now()", r, table)
	}
	if harm := r.repeat(t, current.state, current, false); harm != "" {
		return nil, failure.New(failure.HandlerFailed, "%s is declared as repeatable, but a second run of the call %s", r, harm)
	}
	stored, _ := r.latest.Load(t.key)
	// If the states differ, the previous call may have been undone.
	if previous, ok := stored.(*checkedCall); ok && bytes.Equal(previous.state, before) {
		if harm := r.repeat(t, current.state, previous, true); harm != "" {
			return nil, failure.New(failure.HandlerFailed, "%s is declared as repeatable, but a late retry of the previous call %s; "+
				"put a time or a number into the request, and ignore a request that is not newer than the state", r, harm)
		}
	}
	r.latest.Store(strings.Clone(t.key), current)
	return out, nil
}

// stateJSON returns nil if the state cannot be encoded.
func (m *machine) stateJSON(s *state) []byte {
	text, err := m.states.coder.append(nil, s.value(), asJSON)
	if err != nil {
		return nil
	}
	return text
}

var errRepeatDeletes = errors.New("deletes the grain")

// repeat runs a call again on the JSON of a state, and describes its effect without a subject. It returns "" if there
// is none. A late repeat may be refused, and may put back an entry that has been removed meanwhile, as by expiry.
func (r *repeatChecker) repeat(t *Turn, before []byte, c *checkedCall, late bool) string {
	own, again, entries, err := r.runAgain(t, before, c, t.millis())
	changed := entries.undo(&t.access, late)
	switch {
	case errors.Is(err, errRepeatDeletes):
		return err.Error()
	case late && refusalIn(err) != nil:
		return ""
	case err != nil:
		return fmt.Sprintf("fails, although the call has been applied (%s)", excerpt(err))
	case changed != "":
		return "changes the entries of " + changed
	}
	if change := jsonvalue.Difference(before, t.machine.stateJSON(own)); change != "" {
		return "changes the state: " + change
	}
	for _, sent := range again.sent {
		replaces := sent.Name != "" && sent.Due != 0 && sent.Timeout == 0 // a named reminder
		if !sent.Cancel && !replaces {
			return fmt.Sprintf("sends or starts %s/%s again", sent.Kind, sent.Method)
		}
	}
	return ""
}

// growsWithTime returns the name of a table that grows if the call runs again at another time, or "". Other
// differences are harmless, such as the time at which a device was last seen.
func (r *repeatChecker) growsWithTime(t *Turn, c *checkedCall) (name string) {
	if !t.clock.told {
		return ""
	}
	// The adjacent millisecond is in the same second, so a key that is a truncated time stays the same.
	_, _, entries, err := r.runAgain(t, c.state, c, t.millis()^1)
	for _, table := range entries.tables {
		if err == nil && table.Len() > table.originalLen {
			name = table.name
		}
	}
	entries.undo(&t.access, false)
	return name
}

// runAgain runs a call on the JSON of a state, at a time in Unix milliseconds. The caller must undo the entries.
func (r *repeatChecker) runAgain(t *Turn, before []byte, c *checkedCall, now int64) (*state, *Turn, *repeatEntries, error) {
	m := t.machine
	own := m.newState()
	unreadable := m.states.coder.decodeInto(before, own.value(), asJSON, false)
	in, err := r.request.decode(c.request, r.request.own(), false)
	if err := cmp.Or(unreadable, err); err != nil {
		return nil, nil, new(repeatEntries), fmt.Errorf("decoding its state or its request: %w", err)
	}
	again := new(Turn)
	m.enter(again, t.turn, own, t.currentExpiry())
	again.id, again.info = c.id, c.info
	again.clock.now, again.clock.readTimed = now, true
	entries := &repeatEntries{Entries: t.access.entries, access: &again.access}
	if entries.Entries != nil {
		again.access.entries = entries
	}
	err = again.try(func() error {
		_, err := r.code(own, again, in, again.reply.of(r.reply))
		if err == nil && again.deleted {
			return errRepeatDeletes
		}
		return cmp.Or(err, again.wrong)
	})
	t.access.check(again.access.failed) // after a miss, the whole turn runs again
	return own, again, entries, err
}
