package client

import (
	"time"

	"github.com/quern-io/quern/failure"
)

// This file handles calls when streams break, reconnect or stay down.

// onDisconnect handles the end of a stream. It resends the calls whose callers are still waiting.
func (e *engine) onDisconnect(st *stream, err error) {
	now := time.Now()
	e.streams[st.index] = nil
	if e.anyStream() == nil {
		e.dialErr = err
	}
	var lost callList
	st.eachCall(func(c *call) {
		c.maybeApplied = c.maybeApplied || c.state == commandSent
		e.restorePatience(c, failure.Unreachable, now)
		lost.push(c)
	})
	st.settleAbandoned()
	for c := lost.pop(); c != nil; c = lost.pop() {
		if now.After(c.retryDeadline()) {
			e.answer(c, unreached(c, err))
		} else {
			e.begin(c)
		}
	}
	for _, s := range e.sessions {
		if s != nil && s.state == sessionOpening && s.opener == st {
			s.state = sessionNone
			if s.wanted() {
				e.open(s)
			}
		}
	}
	e.drainQueue() // this may have been the last usable stream
}

// onConnect adds a new stream.
func (e *engine) onConnect(st *stream) {
	e.streams[st.index], e.dialErr = st, nil
	e.stranded = e.stranded && st.index >= e.ownStreams
	e.stats.Connects++
	for _, s := range e.sessions {
		if s != nil && s.wanted() {
			e.open(s)
		}
	}
	e.drainQueue()
}

// failWaiting passes each waiting call to the callback, and fails the call if the callback returns
// an error.
func (e *engine) failWaiting(why func(*call) error) {
	late := func(c *call) bool {
		err := why(c)
		if err != nil {
			e.answer(c, err)
		}
		return err != nil
	}
	// A queued call has a number, and settling that number can move a call from its session's list
	// to the queue or to a stream. So the sessions come first.
	for _, s := range e.sessions {
		if s != nil {
			s.remove(late)
		}
	}
	e.queue.remove(late)
}

// unreached returns the error for a call that could not reach any node.
func unreached(c *call, err error) *failure.Error {
	e := failure.Wrap(&unreachable{err: err}, failure.Unreachable, "no node can be reached: %v", err)
	return c.verdict(e)
}
