package clustertest

import (
	"time"

	"github.com/quern-io/quern/cluster"
)

// Stall makes all requests hang, including watches in progress. A request returns when its context
// is done. Resume still executes a write that was abandoned in this way, as if the write had been
// delayed in the network.
func (fc *FakeConsul) Stall() {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	if fc.stall == nil {
		fc.stall = make(chan struct{})
		fc.changed()
	}
}

// Resume ends Stall.
func (fc *FakeConsul) Resume() {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	if fc.stall == nil {
		return
	}
	close(fc.stall)
	fc.stall = nil
	fc.advance(time.Now())
	for _, carryOut := range fc.abandoned {
		carryOut()
	}
	fc.abandoned = nil
}

// Stop stops the server and its agent. Requests fail, and checks and sessions do not expire. The
// state is kept.
func (fc *FakeConsul) Stop() {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	fc.advance(time.Now())
	fc.down = true
	fc.changed()
}

// Start restarts the server after Stop. Lock-delays are lost, sessions get a full TTL again, and
// health checks that expired in the meantime start to fail.
func (fc *FakeConsul) Start() {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	if !fc.down {
		return
	}
	now := time.Now()
	fc.down = false
	clear(fc.delays)
	fc.restartTimers(now)
	for k, m := range fc.state.members {
		if m.due.Before(now) {
			m.due = now
			fc.state.members[k] = m
		}
	}
	fc.advance(now)
}

// restartTimers gives each session a full TTL, as a new Consul leader does.
func (fc *FakeConsul) restartTimers(now time.Time) {
	for id, s := range fc.state.sessions {
		s.ends = now.Add(sessionGrace * cluster.SessionTTL)
		fc.state.sessions[id] = s
	}
}

// Snapshot is a copy of the state, for FakeConsul.Restore.
type Snapshot struct{ state state }

// Snapshot copies the state.
func (fc *FakeConsul) Snapshot() Snapshot {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	fc.advance(time.Now())
	return Snapshot{fc.state.clone()}
}

// Restore replaces the state with a snapshot. Entries get their old indexes back, sessions that
// ended after the snapshot hold their locks again, and lock-delays are lost. The next write gets a
// higher index than all earlier ones. The current members remain, because they are registered at
// the agent.
func (fc *FakeConsul) Restore(s Snapshot) {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	now := time.Now()
	fc.advance(now)
	last, members, roster := fc.state.index, fc.state.members, fc.state.roster
	fc.state = s.state.clone()
	fc.state.index = max(last, fc.state.index) + 1
	fc.state.members = members
	fc.state.roster = roster
	fc.replaced(now)
}

// RestoreWithMembers is like Restore, but also brings back processes that have exited. A member
// whose health check is passing in the snapshot is listed as passing again for a minute, which is
// how long an agent takes to correct the servers' catalog.
func (fc *FakeConsul) RestoreWithMembers(s Snapshot) {
	fc.Restore(s)
	fc.mu.Lock()
	defer fc.mu.Unlock()
	for k, m := range s.state.members {
		if m.Passing && !fc.state.members[k].Passing {
			m.due = time.Now().Add(catalogSync)
			fc.setMember(k, m)
		}
	}
}

// Empty replaces the server and the agent with new ones. The new server and agent have no entries,
// sessions or members, and their indexes start over.
func (fc *FakeConsul) Empty() {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	fc.state = emptyState(firstIndex)
	fc.replaced(time.Now())
}

func (fc *FakeConsul) replaced(now time.Time) {
	fc.generation++
	clear(fc.delays)
	fc.restartTimers(now)
	fc.changed()
}

// DeleteLock deletes a lock as an operator would, regardless of who holds the lock. No lock-delay
// applies afterwards.
func (fc *FakeConsul) DeleteLock(name string, shard uint32) {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	fc.advance(time.Now())
	fc.remove(key{cluster: name, kind: aLock, shard: shard})
}

// DeleteKeys deletes all keys of a cluster as an operator would. The members and sessions remain.
func (fc *FakeConsul) DeleteKeys(name string) {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	fc.advance(time.Now())
	for k := range fc.state.entries {
		if k.cluster == name {
			fc.remove(k)
		}
	}
}

// EndSession ends a session as an operator would.
func (fc *FakeConsul) EndSession(s cluster.Session) {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	now := time.Now()
	fc.advance(now)
	fc.endSession(s, now)
}

// HasRecord reports whether Consul has the record of a cluster.
func (fc *FakeConsul) HasRecord(name string) bool {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	_, found := fc.state.entries[key{cluster: name, kind: aRecord}]
	return found
}

// Requests returns the number of requests so far. Each transaction of a call and
// each watch counts as one.
func (fc *FakeConsul) Requests() int {
	fc.mu.Lock()
	defer fc.mu.Unlock()
	return fc.requests
}
