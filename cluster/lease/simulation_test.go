package lease_test

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster/lease"
)

const simShards = 4

// A simulation runs several nodes, an authority with locks, a store and a network in virtual time.
// The network delays and drops messages.
type simulation struct {
	rng  *rand.Rand
	omit lease.Omitted
	// If this flag is set, the store is not shared and no peer reports epochs. Only the timing of
	// leases then prevents two nodes from serving a shard at the same time. In this mode, every
	// reader notices when the index has decreased. The simulation checks neither epochs nor
	// in-memory states.
	blind bool
	// If the first flag is set, nodes keep serving without leases, and the store confirms their
	// replies. The second flag makes the nodes skip that confirmation.
	witness, unasked bool
	// If this flag is set, single nodes lag so much that they start to serve without a lease; see lag.
	lagging bool
	// A session ends if it is not renewed for this long.
	sessionTTL time.Duration
	// The clocks run at rates between w.slow and w.fast, and the margin must cover the difference.
	margin     time.Duration
	slow, fast float64
	now        time.Duration
	seq        int
	queue      events
	nodes      []*node
	locks      *authority
	store      [simShards]uint64
	// Until this time, the authority answers so late that no lease lasts.
	busy time.Duration
	// If this flag is set, delays are short and no messages are lost.
	calm bool
	// For each shard, this array holds the incarnation that last served it and the epoch that was
	// used.
	last [simShards]served
	// This is the first violation that was found.
	wrong string
	count map[string]int
	// This is a log of the most recent events.
	log []string
}

type served struct {
	epoch uint64
	by    string
}

type event struct {
	at  time.Duration
	seq int
	do  func()
}

type events []event

func (e *events) Len() int { return len(*e) }

func (e *events) Less(i, j int) bool {
	a, b := (*e)[i], (*e)[j]
	return a.at < b.at || a.at == b.at && a.seq < b.seq
}

func (e *events) Swap(i, j int) { (*e)[i], (*e)[j] = (*e)[j], (*e)[i] }

func (e *events) Push(x any) { *e = append(*e, x.(event)) }

func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

// A variation selects the kind of cluster and its faults.
type variation string

const (
	// mixed makes the odd seeds blind, and gives every fourth seed a witness.
	mixed variation = "mixed"
	// lagging gives every seed a witness and lagging nodes.
	lagging variation = "lagging"
)

func newSimulation(seed uint64, omit lease.Omitted, v variation) *simulation {
	w := &simulation{rng: rand.New(rand.NewPCG(seed, 3)), omit: omit, count: make(map[string]int)}
	w.unasked = omit == lease.Unasked
	switch v {
	case mixed:
		w.blind = seed%2 == 1
		w.witness = seed%4 == 0 && (w.unasked || omit == lease.NoOmitted)
		w.sessionTTL = 1500 * time.Millisecond
	case lagging:
		w.witness, w.lagging = true, true
		w.sessionTTL = 8 * time.Second // a lagging node keeps its session
	}
	w.margin = 200 * time.Millisecond
	w.slow = 0.96
	w.fast = 1.04
	if seed%3 == 2 {
		w.margin = 700 * time.Millisecond
		w.slow = 0.8
		w.fast = 1.22
	}
	w.locks = &authority{w: w, sessions: make(map[string]time.Duration)}
	for i := range 3 + w.rng.IntN(2) {
		n := &node{w: w, name: fmt.Sprint("n", i)}
		w.nodes = append(w.nodes, n)
		n.start()
	}
	w.reshuffle()
	w.locks.expire()
	return w
}

func (w *simulation) after(d time.Duration, do func()) {
	w.seq++
	heap.Push(&w.queue, event{w.now + d, w.seq, do})
}

// run processes events for the duration d, and checks for a violation after each event.
func (w *simulation) run(d time.Duration) {
	for end := w.now + d; w.wrong == "" && len(w.queue) > 0 && w.queue[0].at <= end; {
		e := heap.Pop(&w.queue).(event)
		w.now = e.at
		e.do()
		w.look()
	}
}

// look checks that each shard is served by at most one node. A paused node counts as
// serving if it would serve the shard on resuming now.
func (w *simulation) look() {
	for shard := range uint32(simShards) {
		var by *node
		for _, n := range w.nodes {
			if _, ok := n.machine.Serves(shard, n.clock()); !ok && !n.confirms(shard) {
				continue
			}
			if by != nil {
				w.fail("shard %d is answered for by %s and by %s", shard, by.id, n.id)
			}
			by = n
		}
	}
}

func (w *simulation) fail(format string, args ...any) {
	if w.wrong == "" {
		w.note(format, args...)
		w.wrong = fmt.Sprintf(format, args...)
	}
}

func (w *simulation) note(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf("%v ", w.now.Round(time.Millisecond))+fmt.Sprintf(format, args...))
	if len(w.log) > 400 {
		w.log = slices.Delete(w.log, 0, 200)
	}
}

func (w *simulation) chance(percent int) bool { return w.rng.IntN(100) < percent }

func (w *simulation) between(from, to time.Duration) time.Duration {
	return from + time.Duration(w.rng.Int64N(int64(to-from)))
}

// leg returns how long a message takes, and whether it arrives at all.
func (w *simulation) leg() (time.Duration, bool) {
	switch {
	case w.calm:
		return w.between(0, 5*time.Millisecond), true
	case w.chance(2):
		return 0, false
	case w.chance(6):
		return w.between(0, 3*time.Second), true
	default:
		return w.between(0, 20*time.Millisecond), true
	}
}

// reshuffle reassigns the shards to nodes at random. During faults, each shard is assigned to two
// nodes, as if the two nodes knew different placements. One of the two is then always ready to
// take over when the other node loses the shard.
func (w *simulation) reshuffle() {
	for shard := range uint32(simShards) {
		to := w.rng.IntN(len(w.nodes))
		also := w.rng.IntN(len(w.nodes))
		for i, n := range w.nodes {
			n.want[shard] = i == to || i == also && !w.calm
		}
	}
}

// This authority stores locks like Consul, but enforces no lock-delay, so safety depends on the
// lease machine alone.
type authority struct {
	w *simulation
	// The first number is the index of the last change as readers see it. The second is the
	// counter from which indexes are issued. A restore does not lower that counter.
	index, raft uint64
	locks       [simShards]lease.Lock
	// sessions holds the time of each session's last renewal.
	sessions map[string]time.Duration
	// These two fields form the cluster record.
	id    string
	base  uint64
	saved *authority
	// This counter increases whenever the authority loses data.
	history int
	// The authority does not respond until this time.
	stalled time.Duration
}

func (a *authority) change() uint64 {
	a.raft++
	a.index = a.raft
	return a.index
}

func (a *authority) read() lease.Reading {
	return lease.Reading{Index: a.index, Locks: slices.Clone(a.locks[:])}
}

func (a *authority) live(session string) bool {
	_, live := a.sessions[session]
	return live
}

// expire periodically ends the sessions that have not been renewed in time.
func (a *authority) expire() {
	defer a.w.after(100*time.Millisecond, a.expire)
	if a.w.now < a.stalled {
		return
	}
	for _, n := range a.w.nodes {
		for _, session := range n.sessions {
			if renewed, live := a.sessions[session]; live && a.w.now > renewed+a.w.sessionTTL {
				a.end(session)
			}
		}
	}
}

func (a *authority) end(session string) {
	delete(a.sessions, session)
	for i := range a.locks {
		if a.locks[i].Session == session {
			a.locks[i].Session, a.locks[i].Index = "", a.change()
		}
	}
}

func (a *authority) create(shard uint32) {
	if a.locks[shard].Index == 0 {
		a.locks[shard] = lease.Lock{Index: a.change()}
	}
}

// write changes a lock if its index and its holder are as expected.
func (a *authority) write(shard uint32, index uint64, held, session, next string, v lease.Value) (lease.Outcome, uint64) {
	l := &a.locks[shard]
	if l.Index != index || l.Index == 0 || l.Session != held || !a.live(session) {
		return lease.Refused, 0
	}
	*l = lease.Lock{Index: a.change(), Session: next, Value: v}
	if v.Clean.Handoff != "" && !a.w.calm && a.w.chance(20) {
		// Restoring a snapshot that contains a clean release is a case worth testing.
		a.saveAndRestore()
		for _, n := range a.w.nodes {
			if v.Clean.Receiver == n.id && a.w.chance(50) {
				n.cut = a.w.now + a.w.between(time.Second, 5*time.Second)
			}
		}
	}
	return lease.Done, l.Index
}

func (a *authority) saveAndRestore() {
	a.w.note("a snapshot is taken")
	a.save()
	a.w.after(a.w.between(time.Second, 8*time.Second), func() {
		if !a.w.calm {
			a.w.note("it is restored")
			a.restore()
		}
	})
}

func (a *authority) save() {
	c := *a
	c.sessions = make(map[string]time.Duration)
	for s := range a.sessions {
		c.sessions[s] = 0
	}
	a.saved = &c
}

// restore restores the saved state. The index stays lower only until the next change, so a
// node that does not read before that change does not notice the restore.
func (a *authority) restore() {
	if a.saved == nil {
		return
	}
	a.index = a.saved.index
	a.locks = a.saved.locks
	a.id = a.saved.id
	a.base = a.saved.base
	a.history++
	a.sessions = make(map[string]time.Duration)
	for s := range a.saved.sessions {
		a.sessions[s] = a.w.now
	}
	if a.w.chance(50) {
		a.change()
	}
}

func (a *authority) empty() {
	a.index = 0
	a.raft = 0
	a.locks = [simShards]lease.Lock{}
	a.sessions = make(map[string]time.Duration)
	a.id = ""
	a.base = 0
	a.saved = nil
	a.history++
}

// lag makes one node's requests take about as long as a lease lasts, so that the node starts to serve its new shards
// without a lease.
func (w *simulation) lag() {
	n := w.nodes[w.rng.IntN(len(w.nodes))]
	n.lagging, n.requestsLag = w.now+time.Minute, w.chance(50)
	n.onlyRenewalsLag = false
	w.note("%s lags until %v", n.id, n.lagging)
	w.reshuffle()
	for end := w.now + 15*time.Second; n.requestsLag && w.now < end && w.wrong == ""; {
		w.run(200 * time.Millisecond)
		if n.machine.AwaitsUnleasedStart() {
			w.lendLocks(n)
			return
		}
	}
}

// lendLocks lets another node serve the shards of a lagging node, which does not notice. A restore gives the locks
// back just before that node's next renewal arrives, and while the other node still has its leases.
func (w *simulation) lendLocks(n *node) {
	a := w.locks
	other := w.nodes[(slices.Index(w.nodes, n)+1)%len(w.nodes)]
	w.note("%s is cut off, and its locks are freed for %s", n.id, other.id)
	other.lagging, n.onlyRenewalsLag = 0, true
	a.save()
	for shard := range a.locks {
		if l := &a.locks[shard]; l.Session == n.session {
			l.Session, l.Index = "", a.change()
			other.want[shard] = true
		}
	}
	away := w.between(4*time.Second, 7*time.Second)
	n.cut = w.now + away
	w.run(away + w.between(time.Second, 1700*time.Millisecond))
	w.note("the locks are restored, and %s is cut off", other.id)
	a.restore()
	other.cut = w.now + 2*time.Second
	w.run(8 * time.Second)
}

// fault injects one random fault.
func (w *simulation) fault() {
	n := w.nodes[w.rng.IntN(len(w.nodes))]
	a := w.locks
	shard := w.rng.IntN(simShards)
	for range 3 {
		if _, ok := n.machine.Serves(uint32(shard), n.clock()); !ok {
			shard = (shard + 1) % simShards
		}
	}
	switch w.rng.IntN(18) {
	case 0, 1:
		n.paused = w.now + w.between(100*time.Millisecond, 5*time.Second)
		w.note("%s is paused until %v", n.id, n.paused)
	case 2, 3:
		n.cut = w.now + w.between(100*time.Millisecond, 5*time.Second)
		w.note("%s is cut off until %v", n.id, n.cut)
		if w.chance(50) {
			a.end(n.session)
		}
	case 4:
		a.stalled = w.now + w.between(100*time.Millisecond, 4*time.Second)
		w.note("the authority stalls until %v", a.stalled)
		if w.chance(50) {
			for _, n := range w.nodes {
				a.end(n.session)
			}
		}
	case 5:
		w.note("lock %d is deleted", shard)
		a.locks[shard] = lease.Lock{}
		a.change()
	case 6:
		w.note("the session of %s is ended", n.id)
		a.end(n.session)
	case 7:
		if w.chance(30) {
			w.note("the authority is emptied")
			a.empty()
		}
	case 8:
		a.saveAndRestore()
	case 9:
		w.note("a snapshot is restored")
		a.restore()
	case 10:
		w.note("%s is killed and started again", n.id)
		n.start()
	case 11:
		w.reshuffle()
	case 12, 13:
		w.note("answers to %s are slow, then it is cut off, and its session ended", n.id)
		n.slow = w.now + 2*time.Second
		w.after(w.between(500*time.Millisecond, 1500*time.Millisecond), func() {
			n.cut = w.now + w.between(2*time.Second, 5*time.Second)
			a.end(n.session)
		})
	case 14, 15:
		w.note("%s is cut off, loses its session, and has it back when it is there again", n.id)
		a.save()
		a.end(n.session)
		back := w.between(3*time.Second, 5*time.Second)
		n.cut = w.now + back
		w.after(back-100*time.Millisecond, func() {
			for _, other := range w.nodes {
				if other != n && !w.calm && w.chance(50) {
					other.cut = w.now + 2*time.Second
				}
			}
		})
		w.after(back, func() {
			if !w.calm {
				a.restore()
			}
		})
	case 16, 17:
		w.reshuffle()
	}
}
