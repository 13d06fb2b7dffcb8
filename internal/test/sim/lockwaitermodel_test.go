package sim_test

import (
	"slices"
	"strings"
	"testing"
)

// This file has the sequential models of the workload lockWaiters.

// A lockEvent is something that a caller has learned about a lock.
type lockEvent struct {
	what  lockNews
	owner string
	token uint64
	queue string // the waiters that a read has seen, separated by spaces
}

// lockNews is the sort of a lockEvent.
type lockNews string

const (
	joined       lockNews = "joined the queue"
	granted      lockNews = "granted"
	maybeGranted lockNews = "perhaps granted"
	busy         lockNews = "busy" // an acquisition without waiting has failed
	released     lockNews = "released"
	notHolder    lockNews = "not the holder" // a release has failed
	left         lockNews = "left"           // the owner neither holds the lock nor waits for it any longer
	looked       lockNews = "read"
)

// queueState is a lock with its waiters, which are separated by spaces.
type queueState struct {
	lease
	queue string
}

// applyInOrder is the model of a lock whose waiters never lose their positions. It reports whether the
// event is possible.
func (q queueState) applyInOrder(e lockEvent) (queueState, bool) {
	seen, matches := q.see(e.owner, e.token)
	switch e.what {
	case joined:
		q.queue = strings.TrimSpace(q.queue + " " + e.owner)
		return q.promote(), true
	case granted:
		q.lease = seen
		return q, matches
	case busy:
		return q, q.holder != ""
	case released:
		q.lease = seen.free()
		return q.promote(), matches
	case notHolder:
		return q, !matches
	case looked:
		q.lease = seen
		return q, matches && q.queue == e.queue
	default: // every caller must learn its outcome
		return q, false
	}
}

// inOrderExcept returns a model like applyInOrder, in which the excused owners may have any position, or none.
func inOrderExcept(excused []string) func(queueState, lockEvent) (queueState, bool) {
	isExcused := func(owner string) bool { return slices.Contains(excused, owner) }
	others := func(queue string) []string { return slices.DeleteFunc(strings.Fields(queue), isExcused) }
	return func(q queueState, e lockEvent) (queueState, bool) {
		switch {
		case e.what == joined && isExcused(e.owner): // the checker can place this event just before the owner's turn
			q.queue = strings.TrimSpace(e.owner + " " + q.queue)
			return q.promote(), true
		case e.what == looked && slices.Equal(others(e.queue), others(q.queue)):
			e.queue = q.queue
		}
		return q.applyInOrder(e)
	}
}

func TestWaiterExcusesOnlyItself(t *testing.T) {
	model := inOrderExcept([]string{"x"})
	var q queueState
	for _, owner := range []string{"holder", "a", "x", "b"} {
		q, _ = model(q, lockEvent{what: joined, owner: owner})
	}
	for queue, want := range map[string]bool{"a x b": true, "a b x": true, "a b": true, "b x a": false, "x b": false} {
		if _, got := model(q, lockEvent{what: looked, owner: "holder", token: 1, queue: queue}); got != want {
			t.Errorf("a read of the queue %q is possible: %t, want %t", queue, got, want)
		}
	}
}

// promote grants a free lock to the first waiter.
func (q queueState) promote() queueState {
	if q.holder == "" && q.queue != "" {
		var first string
		first, q.queue, _ = strings.Cut(q.queue, " ")
		q.lease = q.grant(first)
	}
	return q
}

// applyInAnyOrder is the model of a lock whose waiters can lose their positions, or be granted the lock
// while they are disconnected. It knows only the holder, and reports whether the event is possible.
func (l lease) applyInAnyOrder(e lockEvent) (lease, bool) {
	switch {
	case e.what == granted:
		after, ok := l.grant(e.owner).see(e.owner, e.token)
		return after, ok && l.holder == ""
	case e.what == maybeGranted && l.holder == "":
		return l.grant(e.owner), true
	case e.what == released:
		return l.free(), l.holder == e.owner && l.token.current == e.token
	case e.what == left && l.holder == e.owner:
		return l.free(), true
	default:
		return l, true
	}
}
