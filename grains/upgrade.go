package grains

import (
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// This file applies the rules of versions.go to the requests and the replies of methods and tasks.

// UpgradeRequest declares how to convert the requests of messages and reminders that were sent while
// the request type was another one; see [UpgradeValue]. Calls are not converted, except the pending ones of workflows.
// UpgradeRequest changes the declaration for all copies of m, so call it where m is declared. It returns m.
func (m WriteMethod[Q, A]) UpgradeRequest(upgrades ...ValueUpgrade[Q]) WriteMethod[Q, A] {
	addUpgrades(m.to, "UpgradeRequest", &m.to.requests, upgrades)
	return m
}

// UpgradeReply is like [WriteMethod.UpgradeRequest], for the replies that are stored for retries with an
// idempotency key. It changes the declaration for all copies of m, and returns m.
func (m WriteMethod[Q, A]) UpgradeReply(upgrades ...ValueUpgrade[A]) WriteMethod[Q, A] {
	addUpgrades(m.to, "UpgradeReply", &m.to.replies, upgrades)
	return m
}

// UpgradeRequest is like [WriteMethod.UpgradeRequest], for the requests of unfinished tasks. It changes the
// declaration for all copies of the task, and returns the task.
func (task Task[Q, A]) UpgradeRequest(upgrades ...ValueUpgrade[Q]) Task[Q, A] {
	addUpgrades(task.to, "UpgradeRequest", &task.to.requests, upgrades)
	return task
}

// UpgradeReply is like [WriteMethod.UpgradeRequest], for the replies that their grains have yet to receive. It
// changes the declaration for all copies of the task, and returns the task.
func (task Task[Q, A]) UpgradeReply(upgrades ...ValueUpgrade[A]) Task[Q, A] {
	addUpgrades(task.to, "UpgradeReply", &task.to.replies, upgrades)
	return task
}

func addUpgrades[V any](m *method, option string, to *versions, upgrades []ValueUpgrade[V]) {
	for _, u := range upgrades {
		m.addUpgrade(option, to, u.upgrade)
	}
}

func (m *method) addUpgrade(option string, to *versions, u upgrade) {
	if !to.coder.message && plan.IsMessagePointer(to.coder.goType) {
		u = u.onlyJSON()
	}
	isRetired := func() bool { return u.retires && u.from >= 1 && u.from <= int(to.retired) }
	m.change(m, option, isRetired, func() {
		m.problems = append(m.problems, u.problems...)
		if err := to.add(&u, "the "+to.terms.value); err != nil {
			m.problems = append(m.problems, err.Error())
		}
	})
}

// current returns a stored request or reply in the current version, and without its tag.
func (v *versions) current(stored []byte) ([]byte, error) {
	version, value := kind.CutVersion(stored)
	if version == v.version {
		return value, nil
	}
	return v.convert(version, value, v.coder.own())
}

// convert is like present, for a request or a reply, whose type is not stored.
func (v *versions) convert(version uint32, value []byte, as encoding) (converted []byte, err error) {
	of, err := v.typeOf(version)
	if err != nil {
		return nil, err
	}
	err = catchPanic(func() (err error) {
		converted, err = v.present(kind.Entry{Version: version, Type: of.hash(), Value: value}, as)
		return err
	})
	return converted, err
}

// unreadable describes why a stored request or reply of m cannot be read.
func (v *versions) unreadable(m *method, err error) error {
	if e, ok := err.(*failure.Error); ok && isTooNew(e) {
		return failure.New(e.Reason, "the %s of %s %s", v.terms.value, m, e.Message)
	}
	return failure.New(failure.HandlerFailed, "the stored %s of %s cannot be read: %s", v.terms.value, m, excerpt(err))
}

// isCurrent reports whether a message's request is ready for the method's handler. q is nil if the request
// was passed as a value.
func (m *method) isCurrent(q *command) bool {
	return m.requests.version <= 1 && !kind.HasVersion(q.GetRequest())
}

// currentCommand returns a copy of a message's command, with the request in the current version.
func (m *method) currentCommand(q *command) (*command, error) {
	request, err := m.requests.current(q.GetRequest())
	if err != nil {
		return nil, m.requests.unreadable(m, err)
	}
	return &command{Kind: q.GetKind(), Key: q.GetKey(), Method: q.GetMethod(), Request: request, Encoding: q.GetEncoding()}, nil
}

// upgradeMessage is like method.currentCommand, in a turn. It leaves an entry of a feed alone, because an
// entry has its feed's version; see upgradeEntry.
func (s *state) upgradeMessage(t *kind.Turn, m *method, q *command) (_ *command, err error) {
	if m == &undeclared || m.isCurrent(q) || t.Seq != 0 || t.Ended != nil {
		return q, nil //nolint:nilerr // Ended is a slow run, not a failure
	}
	if err := s.Open(t); err != nil { // a sealed state would be blamed for an upgrade that hangs
		return nil, err
	}
	err = supervise(t, func() (err error) {
		q, err = m.currentCommand(q)
		return err
	})
	return q, err
}

// upgradeReply converts a stored reply of an earlier version to the encoding that a retry asks for.
func (m *method) upgradeReply(a *answer, version uint32, as encoding) error {
	value := a.GetReply()
	of, err := m.replies.typeOf(version)
	if err == nil && of.coder.message && a.GetEncoding() == asJSON {
		value, err = of.encodeImported(value)
	}
	if err == nil {
		a.Reply, err = m.replies.convert(version, value, as)
	}
	switch {
	case isTooNew(err):
		return m.replies.unreadable(m, err)
	case err != nil: // HANDLER_FAILED would claim that the call was undone
		return failure.New(failure.Internal, "%s was executed, but its stored reply cannot be read: %s", m, excerpt(err))
	default:
		return nil
	}
}

// presentReply is like versions.present, for a stored reply of the current version that has a plain Go type.
// A field that the type lacks may belong to a later program, so it stays unless the kind has dropped fields
// of the reply. A reply that the type cannot hold stays as it is, because its first caller can still read it.
func (m *machine) presentReply(of *method, stored []byte) []byte {
	if fits, _ := of.reply.plan.Fits(stored); fits {
		return stored
	}
	reply, err := of.replies.convert(of.replies.version, stored, asJSON)
	if err != nil {
		return stored
	}
	if !slices.ContainsFunc(m.dropped, func(path string) bool { return strings.HasPrefix(path, of.name+".reply.") }) {
		reply, _ = of.reply.plan.Unknown(stored).Merge(reply, 0)
	}
	return reply
}
