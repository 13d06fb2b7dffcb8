package overload

import "time"

// A transaction that has got a processor may still have to wait for the handlers of another shard. That backlog is in
// no [Queue], so the methods in this file apply the policy to it. Times are offsets from one origin, and a zero
// deadline means that the call has none.

// AddWaiting changes the number of calls that wait outside the queues.
func (n *Node) AddWaiting(change int) { n.queued.Add(int64(change)) }

// Keeps reports whether a call may go on waiting. If not, the caller must fail it with [ErrShed].
func (n *Node) Keeps(now, since, deadline time.Duration) bool {
	return n.judge(now, wait{since, deadline}, false, false)
}

// Admits is like Keeps for a call that is about to run. The argument gone is the result of [Call.Gone].
func (n *Node) Admits(now, since, deadline time.Duration, gone bool) bool {
	return n.judge(now, wait{since, deadline}, gone, true)
}

func (n *Node) judge(now time.Duration, w wait, gone, runs bool) (kept bool) {
	p := &n.policy
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sheds(now, w, gone) {
		n.shed.Add(1)
		return false
	}
	if runs {
		p.run(now, w)
	}
	return true
}
