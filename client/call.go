package client

import (
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// call is the state of a command that blocks, that has to wait inside the client, or that has
// failed. A call is guarded by engine.mu.
type call struct {
	*command

	of    *round
	index int    // the command's index in its round
	batch *batch // valid while the command is in flight as a single operation
	err   error
	// list is the list in which the call waits, or nil. prev and next are its neighbors there.
	list       *callList
	prev, next *call
	// tries is the number of times that the command has been sent, up to maxCountedTries.
	tries int32
	waits bool // the call may block on other operations
	// probing is true while a request for a lock is sent without its wait; see overflow.go. waits is false meanwhile.
	probing bool
	// doubts counts the tries that have renewed the patience without proof of a wait; see patience.go.
	doubts uint8
	// maybeApplied is true if an earlier try may have been applied.
	maybeApplied bool
	// began is when a blocking call was made, and sentAt when its latest try was sent.
	began, sentAt time.Time
	place         *place // nil unless the call has joined an overflow queue
	// retryUntil replaces the retry deadline of the round, unless it is zero.
	retryUntil time.Time
}

// blocks reports whether the caller has asked for an operation that may block.
func (c *call) blocks() bool { return c.waits || c.probing }

// ended reports whether the caller has a result or has given up.
func (c *call) ended() bool { return c.state == commandAnswered || c.state == commandAbandoned }

// resent reports whether an earlier try of the call may have crashed a node, or may still arrive. Such a call is sent as a
// single operation, which can say so. Otherwise the shard would not store its refusal. c may be nil.
func (c *call) resent() bool {
	return c != nil && c.maybeApplied && (c.numbered || c.method.Kind == invoke.KindGrain || c.method.Kind == handles.KindTransaction)
}

// callList is a first-in, first-out list of calls.
type callList struct{ first, last *call }

func (l *callList) push(c *call) { l.insertAfter(l.last, c) }

// insertAfter adds c behind prev, or at the front if prev is nil.
func (l *callList) insertAfter(prev, c *call) {
	c.list, c.prev = l, prev
	if prev == nil {
		c.next, l.first = l.first, c
	} else {
		c.next, prev.next = prev.next, c
	}
	if c.next == nil {
		l.last = c
	} else {
		c.next.prev = c
	}
}

func (l *callList) pop() *call {
	c := l.first
	if c != nil {
		l.unlink(c)
	}
	return c
}

// unlink removes a call that is in the list.
func (l *callList) unlink(c *call) {
	if c.prev == nil {
		l.first = c.next
	} else {
		c.prev.next = c.next
	}
	if c.next == nil {
		l.last = c.prev
	} else {
		c.next.prev = c.prev
	}
	c.list = nil
	c.prev, c.next = nil, nil
}

// remove removes the calls for which the callback returns true.
func (l *callList) remove(drop func(*call) bool) {
	all := *l
	*l = callList{}
	for c := all.pop(); c != nil; c = all.pop() {
		if !drop(c) {
			l.push(c)
		}
	}
}
