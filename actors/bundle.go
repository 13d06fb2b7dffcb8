package actors

import (
	"time"

	"github.com/quern-io/quern/internal/op"
)

// Bundle collects operations for one shard and submits them together, so that they enter the
// mailbox in one step and run consecutively. The zero value is an empty bundle. A Bundle is not
// safe for concurrent use.
type Bundle struct{ calls callList }

// Add adds an operation to the bundle; see [Runtime.Submit]. If the operation is invalid, the
// completer done receives the error before Add returns.
func (r *Runtime) Add(b *Bundle, op *Operation, deadline time.Time, done op.Completer) {
	c, err := r.newCall(op)
	if err != nil {
		done.Completed(0, err)
		return
	}
	c.deadline = moment(deadline)
	c.done = done
	b.calls.push(c)
}

// SubmitBundle submits the bundle's operations in the order in which they were added, and empties
// the bundle. If the shard's queue is full, all of the operations fail with OVERLOADED.
func (r *Runtime) SubmitBundle(shard uint32, b *Bundle) {
	s, calls := r.shards[shard], b.calls.take()
	if calls.n == 0 || s.box.submitAll(calls) {
		return
	}
	for c := calls.pop(); c != nil; c = calls.pop() {
		s.refuse(c, errShardFull)
	}
}

// Fail completes the operations with err instead of submitting them, and empties the bundle.
func (b *Bundle) Fail(err error) {
	calls := b.calls.take()
	for c := calls.pop(); c != nil; c = calls.pop() {
		c.complete(err)
	}
}

// submitAll is like submit, but for a list of calls. The list is rejected only if the queue is
// already full, so an accepted list may make the queue exceed its limit.
func (m *mailbox) submitAll(calls callList) bool {
	oldest, newest := calls.first, calls.last
	stacked := false // whether the links run from the newest call to the oldest
	for {
		top := m.head.Load()
		if top == nil {
			if !m.head.CompareAndSwap(nil, &m.busy) {
				continue
			}
			if stacked {
				reverse(newest, oldest)
			}
			newest.next = nil
			m.todo = oldest
			m.drive(inlineCalls, nil)
			return true
		}
		depth := int32(0)
		if top != &m.busy {
			if depth = top.depth.Load(); depth >= m.limit {
				if stacked {
					reverse(newest, oldest)
				}
				return false
			}
		}
		if !stacked {
			reverse(oldest, newest)
			stacked = true
		}
		newest.depth.Store(depth + int32(calls.n))
		oldest.next = top
		if m.head.CompareAndSwap(top, newest) {
			return true
		}
	}
}

// reverse reverses the links of a list of calls.
func reverse(first, last *call) {
	var before *call
	for c := first; ; {
		next := c.next
		c.next = before
		if c == last {
			return
		}
		before, c = c, next
	}
}
