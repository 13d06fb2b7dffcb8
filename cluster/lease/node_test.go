package lease_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster/lease"
)

// A node is one lease machine with a simulated controller. It carries out decisions, reads locks,
// keeps a session and hands shards over. The node can be paused or cut off.
type node struct {
	w       *simulation
	name    string
	machine *lease.Machine
	// This string identifies the incarnation.
	id string
	// This is the number of restarts. It lets the node drop events for an earlier incarnation.
	life int
	// The node's clock starts at n.offset and runs at the speed n.rate.
	rate   float64
	offset time.Duration
	// session is the current session, and sessions lists all sessions that the node has ever had.
	session  string
	sessions []string
	want     [simShards]bool
	// This array holds the epoch under which this incarnation last served each shard.
	memory [simShards]uint64
	// This array holds the epoch under which each shard is served without a lease.
	confirmed [simShards]uint64
	// These are the times at which three faults end: a pause of the node, a cut in its network,
	// and a delay of its responses.
	paused, cut, slow time.Duration
	// Until this time, the node's requests to the authority take about as long as a lease lasts.
	lagging time.Duration
	// The first flag delays the requests instead of their responses. The second spares all requests but renewals.
	requestsLag, onlyRenewalsLag bool
	handoffs                     int
	// This is the value that the authority's counter of data losses had at the last read.
	history int
}

// start starts a new incarnation. Messages from the previous incarnation are still in
// flight.
func (n *node) start() {
	n.life++
	n.id = fmt.Sprintf("%s.%d", n.name, n.life)
	cfg := lease.Config{Shards: simShards, Incarnation: n.id, Margin: n.w.margin, Witness: n.w.witness}
	if n.life%2 == 0 { // the other incarnations act like earlier releases
		cfg.NextEpoch = func(found uint64) uint64 { return found + 7 }
	}
	m, err := lease.New(cfg)
	if err != nil {
		n.w.fail("%s: %v", n.id, err)
		return
	}
	m.Omit(n.w.omit)
	n.machine = m
	n.session = ""
	n.history = -1
	n.memory, n.confirmed = [simShards]uint64{}, [simShards]uint64{}
	n.paused = 0
	n.cut = 0
	n.slow = 0
	n.lagging = 0
	if n.rate == 0 {
		n.rate = n.w.slow + (n.w.fast-n.w.slow)*min(1, max(0, 2*n.w.rng.Float64()-0.5))
		n.offset = n.w.between(0, time.Hour)
	}
	n.every(100*time.Millisecond, n.poll)
	n.every(300*time.Millisecond, n.keep)
	n.every(70*time.Millisecond, n.tick)
	n.every(500*time.Millisecond, n.plan)
}

func (n *node) clock() time.Duration { return n.offset + time.Duration(float64(n.w.now)*n.rate) }

// This method calls the given function after d, unless the node has restarted. If the node is
// paused at that time, the call is delayed until the pause ends.
func (n *node) later(d time.Duration, do func()) {
	life := n.life
	var try func()
	try = func() {
		switch {
		case n.life != life:
		case n.w.now < n.paused:
			n.w.after(n.paused-n.w.now, try)
		default:
			do()
		}
	}
	n.w.after(d, try)
}

func (n *node) every(d time.Duration, do func(again func())) {
	var again func()
	again = func() { n.later(n.w.between(d/2, d*3/2), func() { do(again) }) }
	again()
}

// A route says where a request goes, and so which faults delay it.
type route uint8

const (
	toAuthority route = iota
	// toLeader is for renewals, which only the authority's leader answers.
	toLeader
	toStore
)

// lagOf returns how much longer a request and its response take because the node lags.
func (n *node) lagOf(to route) (request, response time.Duration) {
	w := n.w
	if w.now >= n.lagging || to == toStore || to == toAuthority && n.onlyRenewalsLag {
		return 0, 0
	}
	lag := w.between(1700*time.Millisecond, 2250*time.Millisecond)
	if n.requestsLag {
		return lag, 0
	}
	return 0, lag
}

// ask sends a request to the authority or to the store. Unlike the authority, the store
// never stalls. The last argument is called exactly once, either with the result of the request or
// with nil after a timeout.
func ask[T any](n *node, to route, request func() T, done func(*T)) {
	w, store := n.w, to == toStore
	told := false
	tell := func(answer *T) {
		if !told {
			told = true
			done(answer)
		}
	}
	timeout := w.between(500*time.Millisecond, 3*time.Second)
	if w.now < n.lagging {
		timeout += 3 * time.Second
	}
	n.later(timeout, func() { tell(nil) })
	lagThere, lagBack := n.lagOf(to)
	there, ok := w.leg()
	if !ok || !store && w.now < n.cut {
		return
	}
	var arrive func()
	arrive = func() {
		if !store && w.now < w.locks.stalled {
			w.after(w.locks.stalled-w.now, arrive)
			return
		}
		answer := request()
		if back, ok := w.leg(); ok && (store || w.now >= n.cut) {
			if w.now < n.slow {
				back += w.between(500*time.Millisecond, 1500*time.Millisecond)
			}
			if w.now < w.busy && !store {
				back += w.between(1200*time.Millisecond, 1750*time.Millisecond)
			}
			n.later(back+lagBack, func() { tell(&answer) })
		}
	}
	w.after(there+lagThere, arrive)
}

// tick passes the current time to the machine.
func (n *node) tick(again func()) {
	n.do(n.machine.Clock(n.clock()))
	again()
}

// poll reads the locks, occasionally from a lagging server, and occasionally only some of them.
func (n *node) poll(again func()) {
	a := n.w.locks
	lagging, lag := a.read(), n.w.chance(5)
	history := 0
	ask(n, toAuthority, func() lease.Reading {
		if lag {
			lagging.Stale = true
			return lagging
		}
		history = a.history
		return a.read()
	}, func(r *lease.Reading) {
		if r != nil {
			if n.w.blind && !r.Stale && history != n.history {
				r.Index, n.history = 0, history
			}
			if n.w.chance(20) {
				r.Omitted = make([]bool, len(r.Locks))
				for shard := range r.Locks {
					r.Omitted[shard] = n.w.chance(50)
					if r.Omitted[shard] {
						r.Locks[shard] = lease.Lock{}
					}
				}
			}
			n.do(n.machine.Read(n.clock(), *r))
		}
		again()
	})
}

// keep renews or opens the session. It also creates the cluster record if that record is
// missing.
func (n *node) keep(again func()) {
	a := n.w.locks
	session, highest := n.session, uint64(0)
	for shard := range uint32(simShards) {
		highest = max(highest, n.machine.Highest(shard))
	}
	type answer struct {
		live bool
		id   string
		base uint64
	}
	ask(n, toAuthority, func() answer {
		if a.id == "" {
			a.id, a.base = fmt.Sprint("cluster-", n.w.now), max(uint64(n.w.now/time.Second), highest)
			a.change()
		}
		live := a.live(session)
		if live {
			a.sessions[session] = n.w.now
		}
		return answer{live, a.id, a.base}
	}, func(got *answer) {
		defer again()
		if got == nil {
			return
		}
		n.do(n.machine.Cluster(n.clock(), got.id, got.base))
		if session != "" && !got.live && session == n.session {
			n.session = ""
			n.do(n.machine.SessionLost(n.clock()))
		}
		if n.session == "" {
			n.open()
		}
	})
}

func (n *node) open() {
	id := fmt.Sprintf("%s-s%d", n.id, len(n.sessions))
	n.sessions = append(n.sessions, id)
	ask(n, toAuthority, func() bool {
		n.w.locks.sessions[id] = n.w.now
		return true
	}, func(ok *bool) {
		if ok != nil && n.session == "" {
			n.session = id
			n.do(n.machine.SessionBegan(n.clock(), id))
		}
	})
}

// plan tells the machine which shards the node should own. It also gossips epochs and
// starts moves.
func (n *node) plan(again func()) {
	defer again()
	w := n.w
	for shard := range uint32(simShards) {
		n.do(n.machine.Want(n.clock(), shard, n.want[shard]))
		peer := w.nodes[w.rng.IntN(len(w.nodes))]
		if d, ok := w.leg(); ok && peer != n && w.chance(30) {
			epoch := n.machine.Highest(shard)
			peer.later(d, func() { peer.do(peer.machine.Heard(peer.clock(), shard, epoch)) })
		}
		switch epoch, ok := n.machine.Serves(shard, n.clock()); {
		case ok && !n.want[shard]:
			n.move(shard, epoch)
		case ok && !w.blind && w.chance(4):
			n.reraise(shard, epoch)
		}
	}
}

// reraise raises the epoch of a served shard by compare-and-set, as the runtime does after a
// commit with an unknown outcome. It then reports the result to the machine.
func (n *node) reraise(shard uint32, from uint64) {
	ask(n, toStore, func() raised {
		row := &n.w.store[shard]
		if *row != from {
			return raised{lease.Refused, *row}
		}
		*row++
		return raised{lease.Done, *row}
	}, func(got *raised) {
		w := n.w
		switch {
		case got == nil:
		case got.outcome == lease.Refused:
			w.count["fenced"]++
			n.do(n.machine.Fenced(n.clock(), shard, from, got.row))
		default:
			if epoch, ok := n.machine.Serves(shard, n.clock()); ok && epoch == from {
				w.count["reraised"]++
				w.last[shard], n.memory[shard] = served{got.row, n.id}, got.row
			}
			n.do(n.machine.EpochBumped(n.clock(), shard, got.row))
			if epoch, ok := n.machine.Serves(shard, n.clock()); ok && epoch < got.row {
				w.fail("%s serves %d#%d after it was raised to #%d", n.id, shard, epoch, got.row)
			}
		}
	})
}

// move offers a shard to a node that wants it, and releases the shard once the offer is
// accepted. Some moves are aborted.
func (n *node) move(shard uint32, epoch uint64) {
	w := n.w
	to := slices.IndexFunc(w.nodes, func(r *node) bool { return r.want[shard] })
	if to < 0 {
		return
	}
	r := w.nodes[to]
	n.handoffs++
	clean := lease.Clean{Receiver: r.id, Handoff: fmt.Sprintf("%s-h%d", n.id, n.handoffs)}
	there, ok := w.leg()
	back, also := w.leg()
	if !ok {
		return
	}
	r.later(there, func() {
		r.do(r.machine.Offered(r.clock(), lease.Offer{Shard: shard, Epoch: epoch, Handoff: clean.Handoff}))
		if !also || w.chance(10) {
			return // the owner never gets the response, or aborts the move
		}
		n.later(back, func() {
			if now, ok := n.machine.Serves(shard, n.clock()); ok && now == epoch {
				n.do(n.machine.GiveUp(n.clock(), shard, clean))
				if d, ok := w.leg(); ok && !w.blind {
					r.later(d, func() {
						r.do(r.machine.GivenUp(r.clock(), lease.Offer{Shard: shard, Epoch: epoch, Handoff: clean.Handoff}))
					})
				}
			}
		})
	})
}

// tellFreed notifies the receiver of a shard that the shard's lock was released.
func (n *node) tellFreed(shard uint32, l lease.Lock) {
	for _, r := range n.w.nodes {
		if d, ok := n.w.leg(); ok && r.id == l.Value.Clean.Receiver {
			r.later(d, func() { r.do(r.machine.Freed(r.clock(), shard, l)) })
		}
	}
}

// This method carries out the machine's decisions.
func (n *node) do(decisions []lease.Decision) {
	for _, d := range decisions {
		n.carry(d)
	}
}

type written struct {
	outcome lease.Outcome
	index   uint64
}

func (n *node) carry(d lease.Decision) {
	a := n.w.locks
	write := func(shard uint32, index uint64, held, session, next string, v lease.Value, tell func(lease.Outcome, uint64) []lease.Decision) {
		ask(n, toAuthority, func() written {
			outcome, at := a.write(shard, index, held, session, next, v)
			return written{outcome, at}
		}, func(got *written) {
			if got == nil {
				got = &written{outcome: lease.Unknown}
			}
			n.do(tell(got.outcome, got.index))
		})
	}
	switch d := d.(type) {
	case lease.Create:
		ask(n, toAuthority, func() bool { a.create(d.Shard); return true }, func(*bool) {})
	case lease.Acquire:
		write(d.Shard, d.Index, "", d.Session, d.Session, d.Value, func(o lease.Outcome, index uint64) []lease.Decision {
			return n.machine.Acquired(n.clock(), d, o, index)
		})
	case lease.Rewrite:
		write(d.Shard, d.Index, d.Session, d.Session, d.Session, d.Value, func(o lease.Outcome, index uint64) []lease.Decision {
			return n.machine.Rewritten(n.clock(), d, o, index)
		})
	case lease.Release:
		write(d.Shard, d.Index, d.Session, d.Session, "", d.Value, func(o lease.Outcome, index uint64) []lease.Decision {
			if o == lease.Done {
				n.tellFreed(d.Shard, lease.Lock{Index: index, Value: d.Value})
			}
			return n.machine.Released(n.clock(), d)
		})
	case lease.Renew:
		n.renew(d)
	case lease.Raise:
		n.raise(d)
	case lease.Serve:
		n.serve(d)
	case lease.Confirm:
		n.w.note("%s serves %d#%d on without a lease: %v", n.id, d.Shard, d.Epoch, d.Reason)
		n.w.count["confirmed: "+d.Reason.String()]++
		n.confirmed[d.Shard] = d.Epoch
	case lease.Stop:
		n.confirmed[d.Shard] = 0
		n.w.note("%s stops %d#%d: %v", n.id, d.Shard, d.Epoch, d.Reason)
		n.w.count["stopped: "+d.Reason.String()]++
	case lease.Extend:
	}
}

func (n *node) renew(p lease.Renew) {
	a := n.w.locks
	ask(n, toLeader, func() []uint32 {
		var missing []uint32
		for _, h := range p.Locks {
			if a.locks[h.Shard].Session != p.Session || !a.live(p.Session) {
				missing = append(missing, h.Shard)
			}
		}
		return missing
	}, func(missing *[]uint32) {
		if missing != nil {
			n.do(n.machine.Renewed(n.clock(), p, *missing))
		}
	})
}

type raised struct {
	outcome lease.Outcome
	row     uint64
}

func (n *node) raise(r lease.Raise) {
	ask(n, toStore, func() raised {
		row := &n.w.store[r.Shard]
		was := *row
		if n.w.blind {
			return raised{lease.Done, 0}
		}
		if was >= r.Epoch || r.From != 0 && was != r.From {
			return raised{lease.Refused, was}
		}
		*row = r.Epoch
		return raised{lease.Done, was}
	}, func(got *raised) {
		if got == nil {
			got = &raised{outcome: lease.Unknown}
		}
		if got.outcome == lease.Done && r.From != 0 && n.confirmed[r.Shard] != 0 {
			n.confirmed[r.Shard] = r.Epoch // the shard continues under the new epoch
		}
		n.do(n.machine.Raised(n.clock(), r, got.outcome, got.row))
	})
}

// confirms reports whether the node would reply for a shard without a lease, after checking the
// store.
func (n *node) confirms(shard uint32) bool {
	epoch := n.confirmed[shard]
	return epoch != 0 && (n.w.store[shard] == epoch || n.w.unasked)
}

// serve checks the guarantees that a node relies on when it starts serving a shard.
func (n *node) serve(s lease.Serve) {
	w, i := n.w, s.Inherit
	last := &w.last[s.Shard]
	w.note("%s serves %d#%d, %+v", n.id, s.Shard, s.Epoch, i)
	w.count["served"]++
	if s.Until == 0 {
		w.count["served without a lease"]++
	}
	if n.confirmed[s.Shard] != 0 {
		w.count["leased again"]++
		n.confirmed[s.Shard] = 0
		if !i.Keep {
			w.fail("%s serves %d#%d on without its memory", n.id, s.Shard, s.Epoch)
		}
	}
	if w.blind {
		return
	}
	if s.Epoch < last.epoch || s.Epoch == last.epoch && last.by != n.id {
		w.fail("%s serves %d#%d after #%d", n.id, s.Shard, s.Epoch, last.epoch)
	}
	if i.Keep {
		w.count["kept"]++
		if last.by != n.id {
			w.fail("%s keeps its memory of %d, which %s has served meanwhile", n.id, s.Shard, last.by)
		}
	}
	if i.Handoff != "" {
		w.count["handed"]++
		if last.epoch != i.Replaces {
			w.fail("%s installs a copy of %d#%d, which was served under #%d meanwhile", n.id, s.Shard, i.Replaces, last.epoch)
		}
	}
	if mine := n.memory[s.Shard]; mine != 0 && i.Loads(mine) {
		w.count["loaded"]++
		if last.epoch != mine {
			w.fail("%s loads states of %d#%d, which was served under #%d meanwhile", n.id, s.Shard, mine, last.epoch)
		}
	}
	*last, n.memory[s.Shard] = served{s.Epoch, n.id}, s.Epoch
}
