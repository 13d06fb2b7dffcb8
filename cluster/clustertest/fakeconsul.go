package clustertest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
)

const (
	// sessionGrace is the number of TTLs for which Consul keeps a session that is not renewed.
	sessionGrace = 2
	// forget is how long a member stays listed after its health check has failed.
	forget = time.Minute
	// catalogSync is how often an agent syncs all its members with the servers' catalog.
	catalogSync = time.Minute
	// firstIndex is the index of a new server. It is above zero because Consul uses some indexes
	// itself before the first cluster connects.
	firstIndex = 10
	// maxOps is the maximum number of operations in a transaction.
	maxOps = 64
)

// FakeConsul is an in-memory Consul. It is safe for concurrent use.
type FakeConsul struct {
	// Latency is the delay before each request is executed. Set it before the first request.
	Latency time.Duration

	mu    sync.Mutex
	state state
	// delays holds the end of each key's lock-delay. Consul keeps lock-delays only in the leader's
	// memory.
	delays map[key]time.Time
	// generation changes when the state is replaced, which makes watches return immediately.
	generation   int
	down         bool
	stall        chan struct{} // closed by Resume; nil unless stalled
	abandoned    []func()      // writes abandoned during a stall, which Resume executes
	changes      chan struct{} // closed and replaced on every change
	sessionCount int           // used to name sessions
	disk         disk
	requests     int // the number of requests, whether executed or refused; see Requests
}

// state is the content of a snapshot.
type state struct {
	index    uint64
	entries  map[key]entry
	deleted  map[string]uint64 // index of the last deletion in each cluster
	sessions map[cluster.Session]session
	members  map[memberKey]member
	roster   map[string]uint64 // index of the last change to each cluster's members
}

type kind uint8

const (
	aRecord kind = iota
	aPlacement
	aLeader
	aLock
	anOrder
	aReplica
	aCandidate
	aChallenge
)

// key identifies an entry.
type key struct {
	cluster string
	kind    kind
	shard   uint32
	node    string // the node of an order or a replica, or the session of a candidate
}

// entry is the value of a key. The value is always of a comparable type: a LockValue, a Record, an
// Order, a Replica, a Candidate, an Incarnation or a string.
type entry struct {
	value  any
	holder cluster.Session
	index  uint64
}

type session struct {
	member memberKey
	delay  time.Duration
	ends   time.Time
}

type memberKey struct {
	cluster     string
	incarnation cluster.Incarnation
}

type member struct {
	cluster.Member

	// joined is the index at which the member was first registered.
	joined uint64
	ttl    time.Duration
	// due is when the member's health check expires or, if the check is already failing, when the
	// member is removed.
	due time.Time
}

// New returns an empty, running FakeConsul.
func New() *FakeConsul {
	return &FakeConsul{state: emptyState(firstIndex), delays: map[key]time.Time{}, changes: make(chan struct{})}
}

func emptyState(index uint64) state {
	return state{
		index: index, entries: map[key]entry{}, deleted: map[string]uint64{},
		sessions: map[cluster.Session]session{}, members: map[memberKey]member{}, roster: map[string]uint64{},
	}
}

func (s state) clone() state {
	s.entries, s.deleted = maps.Clone(s.entries), maps.Clone(s.deleted)
	s.sessions = maps.Clone(s.sessions)
	s.members = maps.Clone(s.members)
	s.roster = maps.Clone(s.roster)
	return s
}

// changed wakes all watches. The caller must hold mu.
func (fc *FakeConsul) changed() {
	close(fc.changes)
	fc.changes = make(chan struct{})
}

// put writes an entry. As in Consul, a write that changes nothing keeps the entry's index. The
// caller must hold mu.
func (fc *FakeConsul) put(k key, value any, holder cluster.Session) uint64 {
	old, found := fc.state.entries[k]
	if found && old.value == value && old.holder == holder {
		return old.index
	}
	fc.state.index++
	fc.state.entries[k] = entry{value: value, holder: holder, index: fc.state.index}
	fc.changed()
	return fc.state.index
}

// remove deletes an entry. The caller must hold mu.
func (fc *FakeConsul) remove(k key) {
	if _, found := fc.state.entries[k]; !found {
		return
	}
	fc.state.index++
	delete(fc.state.entries, k)
	fc.state.deleted[k.cluster] = fc.state.index
	fc.changed()
}

// setMember writes a member and advances the index of the cluster's member list. The caller must
// hold mu.
func (fc *FakeConsul) setMember(k memberKey, m member) {
	fc.state.members[k] = m
	fc.memberChanged(k.cluster)
}

func (fc *FakeConsul) memberChanged(name string) {
	fc.state.index++
	fc.state.roster[name] = fc.state.index
	fc.changed()
}

// removeMember removes a member and ends the member's sessions. The caller must hold mu.
func (fc *FakeConsul) removeMember(k memberKey, at time.Time) {
	if _, found := fc.state.members[k]; !found {
		return
	}
	delete(fc.state.members, k)
	fc.endSessionsOf(k, at)
	fc.memberChanged(k.cluster)
}

func (fc *FakeConsul) endSessionsOf(k memberKey, at time.Time) {
	for _, id := range slices.Sorted(maps.Keys(fc.state.sessions)) {
		if fc.state.sessions[id].member == k {
			fc.endSession(id, at)
		}
	}
}

// endSession ends a session at the given time and frees its locks. The locks cannot be acquired
// until the session's lock-delay has passed.
func (fc *FakeConsul) endSession(id cluster.Session, at time.Time) {
	ended, found := fc.state.sessions[id]
	if !found {
		return
	}
	delete(fc.state.sessions, id)
	fc.state.index++
	for k, e := range fc.state.entries {
		switch {
		case e.holder != id:
		case k.kind == aCandidate:
			fc.remove(k)
		default:
			fc.state.entries[k] = entry{value: e.value, index: fc.state.index}
			fc.delays[k] = at.Add(ended.delay)
		}
	}
	fc.changed()
}

// advance expires the checks, sessions and members whose deadlines have passed. Each expiry is
// recorded as happening at its own deadline. The caller must hold mu.
func (fc *FakeConsul) advance(now time.Time) {
	for !fc.down {
		at, happen := fc.next()
		if happen == nil || at.After(now) {
			return
		}
		happen(at)
	}
}

// next returns the earliest deadline and the function to run at that time. The function is nil if
// there is no deadline.
func (fc *FakeConsul) next() (at time.Time, happen func(time.Time)) {
	earlier := func(due time.Time) bool { return happen == nil || due.Before(at) }
	for k, m := range fc.state.members {
		if earlier(m.due) {
			at, happen = m.due, func(at time.Time) { fc.overdue(k, at) }
		}
	}
	for id, s := range fc.state.sessions {
		if earlier(s.ends) {
			at, happen = s.ends, func(at time.Time) { fc.endSession(id, at) }
		}
	}
	return at, happen
}

func (fc *FakeConsul) overdue(k memberKey, at time.Time) {
	m := fc.state.members[k]
	if !m.Passing {
		fc.removeMember(k, at)
		return
	}
	m.Passing, m.due = false, at.Add(forget)
	fc.setMember(k, m)
	fc.endSessionsOf(k, at)
}

// tableIndex returns the index that Consul reports for a cluster's keys. If the cluster has never
// had a key, Consul reports the highest index of any cluster.
func (fc *FakeConsul) tableIndex(name string) uint64 {
	index := fc.state.deleted[name]
	for k, e := range fc.state.entries {
		if k.cluster == name {
			index = max(index, e.index)
		}
	}
	if index > 0 {
		return index
	}
	for _, deleted := range fc.state.deleted {
		index = max(index, deleted)
	}
	for _, e := range fc.state.entries {
		index = max(index, e.index)
	}
	return max(index, 1)
}

// table returns a cluster's table with the locks of the selected shards. The table's index is the
// highest index of its entries.
func (fc *FakeConsul) table(name string, selected func(shard uint32) bool) cluster.Table {
	var table cluster.Table
	for k, e := range fc.state.entries {
		if k.cluster != name || (k.kind == aLock && !selected(k.shard)) {
			continue
		}
		table.Index = max(table.Index, e.index)
		switch k.kind {
		case aRecord:
			record := recordOf(e)
			table.Record = &record
		case aPlacement:
			table.Placement = cluster.Placement{Value: []byte(valueOf[string](e)), Index: e.index}
		case aLeader:
			table.Leader = e.holder
		case aChallenge:
			table.Challenge = cluster.Challenge{Member: valueOf[cluster.Incarnation](e), Index: e.index}
		case aLock:
			table.Locks = append(table.Locks, cluster.ShardLock{
				Shard: k.shard, Holder: e.holder, Value: valueOf[cluster.LockValue](e), Index: e.index,
			})
		case anOrder:
			table.AddOrder(k.node, valueOf[cluster.Order](e))
		case aReplica:
			table.AddReplica(k.node, valueOf[cluster.Replica](e))
		case aCandidate:
			table.Candidates = append(table.Candidates, valueOf[cluster.Candidate](e))
		}
	}
	table.SortCandidates()
	slices.SortFunc(table.Locks, func(x, y cluster.ShardLock) int { return cmp.Compare(x.Shard, y.Shard) })
	return table
}

func recordOf(e entry) cluster.Record {
	record := valueOf[cluster.Record](e)
	record.Index = e.index
	return record
}

// valueOf returns an entry's value, whose type is determined by the entry's kind.
func valueOf[T any](e entry) T {
	v, _ := e.value.(T)
	return v
}

func (fc *FakeConsul) roster(name string) []cluster.Member {
	var all []member
	for k, m := range fc.state.members {
		if k.cluster == name {
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(x, y member) int { return cmp.Or(cmp.Compare(x.Name, y.Name), cmp.Compare(x.joined, y.joined)) })
	var list []cluster.Member
	for _, m := range all {
		list = append(list, m.Member)
	}
	return list
}

func (fc *FakeConsul) newSession() cluster.Session {
	fc.sessionCount++
	return cluster.Session(fmt.Sprintf("session-%d", fc.sessionCount))
}
