package health

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster/controller"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file decides whether a node is sick because of its links or its processors; package controller then makes it step aside.
// Nodes answer each probe with what they have measured, so a node also learns that its peers cannot reach it.
//
//	A link is cut in either direction,   For 5 s, no probe is answered within a second. A busy node waits 7 s.
//	or loses large packets.
//	A link keeps failing.                Six of the last 32 probes have failed, in three separate outages, while
//	                                     another link is steady.
//	A link is slow.                      For about 8 s, a round trip takes four times as long as those of the
//	                                     fastest node, and at least 200 ms.
//	The processors are slow.             For about 8 s, the node waits for one four times as long as those round
//	                                     trips take, and at least 50 ms.
//
// Both ends of a bad link apply the same rule, so they agree without hearing each other. The end with more bad links steps aside.
// In a tie, it is the one without Consul or the store, then the one without shards, then the one with the later name. A node gives
// way only if a third node can use the other end, or if it has lost most of its peers, because the other end may be dead. At
// most half of the nodes are aside at a time.
//
// Each second, a node sends a probe of 9 KiB to PostgreSQL and to five other nodes at most, plus those with doubtful links. Beyond
// six nodes, every three further ones add a second to the search for a single bad link.

const (
	// A link is cut if its last cutProbes probes have failed.
	cutProbes = 3
	// A link flaps if flapProbes of its last 32 probes have failed, in flapOutages separate outages.
	flapProbes, flapOutages = 6, 3
	// A slow link takes slowFactor times as long as the round trips of the fastest node, and at least slowTrip.
	// Anything less may be distance. A starved node waits that many times as long for a processor, and at least slowWait.
	slowFactor = 4
	slowTrip   = 200 * time.Millisecond
	slowWait   = 50 * time.Millisecond
	// roomFactor is how many idle processors a peer must have for each one that a slow node uses. A node
	// that is slow because it is busy would otherwise pass on its problem with its shards.
	roomFactor = 2
	// A node is sick once it has been blamed for a cut in cutRounds rounds in a row. Within that time, its peers report
	// the same fault if they have it too. If load could explain the symptoms, it takes doubtRounds.
	cutRounds, doubtRounds = 3, 5
)

// ErrSlowNode means that a node is much slower than a peer, although its load does not explain that.
var ErrSlowNode = errors.New("the node is much slower than its peers")

// failures has a bit for each of a link's last probes, which is set if the probe has failed. Bit 0 is the latest.
type failures uint32

const lastProbes failures = 1<<cutProbes - 1

func (f failures) count() int   { return bits.OnesCount32(uint32(f)) }
func (f failures) recent() bool { return f&lastProbes != 0 }
func (f failures) cut() bool    { return f&lastProbes == lastProbes }

func (f failures) flaps() bool {
	outages := f &^ (f >> 1)
	return f.count() >= flapProbes && outages.count() >= flapOutages
}

// anySteady reports whether one of a node's links has hardly ever failed.
func anySteady(links []*quernv1.PeerLink) bool {
	return slices.ContainsFunc(links, func(l *quernv1.PeerLink) bool { return failures(l.GetFailures()).count() <= 1 })
}

// A link is what one node has measured by probing another.
type link struct {
	from, to string
	failures failures
	trip     time.Duration
	unfit    bool // the probed node lacks Consul or the store
}

func (l link) joins(a, b string) bool {
	return (l.from == a && l.to == b) || (l.from == b && l.to == a)
}

// outdoes reports whether a link is so much better than a bad one that they cannot have the same fault.
func (l link) outdoes(bad link) bool {
	switch {
	case l.failures.recent():
		return false
	case bad.failures.cut():
		return true
	case bad.failures.flaps():
		return 2*l.failures.count() < bad.failures.count()
	default:
		return slowFactor*l.trip <= bad.trip
	}
}

func (l link) String() string {
	state := "is slow"
	if l.failures.cut() {
		state = "is cut or loses large packets"
	} else if l.failures.flaps() {
		state = "keeps failing"
	}
	return fmt.Sprintf("the link from %s to %s %s", l.from, l.to, state)
}

// A network is what a node knows after one round.
type network struct {
	self  Node
	unfit bool // this node lacks Consul or the store
	// active holds the peers that have not stepped aside, and links what they and this node have measured.
	active []*peer
	links  []link
	// usual is the round trip of the fastest node.
	usual time.Duration
}

func microseconds(n int64) time.Duration { return time.Duration(n) * time.Microsecond }

// add records a node's measurements.
func (n *network) add(from string, speed *quernv1.PeerSpeed, links []*quernv1.PeerLink) {
	if speed != nil {
		n.usual = min(n.usual, microseconds(speed.GetRoundTripUs()))
	}
	for _, l := range links {
		n.links = append(n.links, link{from, l.GetNode(), failures(l.GetFailures()), microseconds(l.GetRoundTripUs()), l.GetUnfit()})
	}
}

func (n *network) slow(trip time.Duration) bool { return trip >= max(slowTrip, slowFactor*n.usual) }

func (n *network) bad(l link) bool { return l.failures.cut() || l.failures.flaps() || n.slow(l.trip) }

// blame returns an error if this node is the end that must give way for any of the links that count as bad.
func (n *network) blame(counts func(link) bool) error {
	bad := slices.DeleteFunc(slices.Clone(n.links), func(l link) bool { return !counts(l) })
	between := func(a, b string) int { return slices.IndexFunc(bad, func(l link) bool { return l.joins(a, b) }) }
	badLinksOf := func(name string) (count int) {
		for _, other := range n.active {
			if between(name, other.Name) >= 0 {
				count++
			}
		}
		return count
	}
	own := badLinksOf(n.self.Name)
	var blamed []string
	for _, other := range n.active {
		at := between(n.self.Name, other.Name)
		if at >= 0 && n.givesWay(other, bad[at], own, 1+badLinksOf(other.Name)) {
			blamed = append(blamed, bad[at].String())
		}
	}
	if len(blamed) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s", controller.ErrBadLink, firstOf(blamed, namedLinks))
}

// givesWay chooses between the ends of a bad link, given how many bad links each has. Both ends come to the same
// result, although they may not hear each other.
func (n *network) givesWay(other *peer, bad link, own, theirs int) bool {
	// Unless a third node can use the other end, that end may be dead.
	vouched := slices.ContainsFunc(n.links, func(l link) bool {
		return l.from != n.self.Name && l.to == other.Name && !l.unfit && l.outdoes(bad)
	})
	switch {
	case own < theirs:
		return false
	case n.self.aside():
		return true
	case other.unfit():
		return false
	case own > theirs:
		return vouched || 2*own > len(n.active)
	case !vouched:
		return false
	case n.unfit:
		return true
	case n.self.Owns != other.Owns:
		return other.Owns
	default:
		return n.self.Name > other.Name
	}
}

// canBeSpared reports whether at most half of the nodes are aside if this one is. If too many have stepped
// aside at the same moment, those with the first names return.
func canBeSpared(self Node, others []Node) bool {
	aside := 1
	for _, other := range others {
		if other.aside() && (!self.aside() || other.Name > self.Name) {
			aside++
		}
	}
	return 2*aside <= 1+len(others)
}

// crowded reports whether a link between two active peers is bad, but too many of all nodes are aside for one of its
// ends to follow them.
func (n *network) crowded(nodes int) bool {
	if aside := nodes - len(n.active); !n.self.aside() || 2*(aside+1) <= nodes {
		return false
	}
	active := func(name string) bool {
		return slices.ContainsFunc(n.active, func(to *peer) bool { return to.Name == name })
	}
	return slices.ContainsFunc(n.links, func(l link) bool { return n.bad(l) && active(l.from) && active(l.to) })
}

// judge evaluates a round.
func (p *Prober) judge(self Node, peers []*peer) *verdict {
	speed, used, idle := p.measure(peers)
	v := &verdict{speed: speed, database: p.database.failures}
	consul, store := p.Lacks()
	n := &network{self: self, unfit: consul || store, usual: probeEvery}
	for _, to := range peers {
		if to.probed {
			v.links = append(v.links, &quernv1.PeerLink{
				Node: to.Name, Failures: uint32(to.failures), RoundTripUs: to.trips.median().Microseconds(), Unfit: to.unfit(),
			})
		}
		if to.failures.cut() || (to.answer.GetLinks().GetLacksConsul() && to.answer.GetLinks().GetLacksStore() && !store) {
			v.suspects = append(v.suspects, to.Member)
		}
		if !to.aside() {
			n.active = append(n.active, to)
			n.add(to.Name, to.answer.GetSpeed(), to.answer.GetLinks().GetLinks())
		}
	}
	if 2*len(v.suspects) > 1+len(peers) { // the fault is more likely on this machine, even if it has Consul's leader
		v.suspects = nil
	}
	n.add(self.Name, speed, v.links)
	for _, l := range n.links {
		if l.from == self.Name && n.bad(l) {
			v.troubles = append(v.troubles, l.String())
		}
	}
	p.behindFor++
	if !store || !slices.ContainsFunc(n.active, (*peer).fit) {
		p.behindFor = 0
	}
	v.behind = p.behindFor >= cutRounds
	v.crowds = n.crowded(1 + len(peers))
	v.missesOwner = slices.ContainsFunc(peers, func(to *peer) bool { return to.Owns && to.failures.cut() })
	p.doubtful = n.doubtful(peers)
	v.sick = p.sickness(n, used, idle)
	return v
}

// doubtful returns the nodes that the next round must probe, to judge a link or to vouch for its end.
func (n *network) doubtful(peers []*peer) map[string]bool {
	names := make(map[string]bool)
	for _, to := range peers {
		names[to.Name] = to.failures.recent() || n.slow(to.latest)
	}
	for _, l := range n.links {
		switch {
		case !n.bad(l) && !l.failures.recent():
		case l.to == n.self.Name:
			names[l.from] = true
		default:
			names[l.to] = true
		}
	}
	return names
}

// sickness returns the reason why this node should step aside, or nil.
func (p *Prober) sickness(n *network, used, idle float64) error {
	storeCut, storeFlaps := p.blameStoreLink(n)
	blamed := cmp.Or(n.blame(func(l link) bool { return l.failures.cut() }), storeCut)
	rounds := doubtRounds
	if blamed != nil && used < idle {
		rounds = cutRounds
	}
	room := slices.ContainsFunc(n.active, func(to *peer) bool { return to.idle > roomFactor*used })
	var slow error
	if room {
		slow = p.slowness(n)
	}
	// If all links fail now and then, other processes probably have the processors that seem idle.
	steady := slices.ContainsFunc(n.active, func(to *peer) bool { return to.steady })
	if blamed == nil && slow == nil && room && steady {
		blamed = cmp.Or(n.blame(n.bad), storeFlaps)
	}
	if blamed == nil {
		p.blamedFor = 0
		return slow
	}
	p.blamedFor++
	if p.blamedFor < rounds && !n.self.aside() {
		return slow
	}
	if wait := p.waits.median(); wait >= slowWait { // to its peers, a starved node looks like a bad link
		return fmt.Errorf("%w; %w: it waits %d ms for a processor", blamed, ErrSlowNode, wait.Milliseconds())
	}
	return blamed
}

// blameStoreLink returns errors if this node's link to the database is cut or flaps, while a peer's link works.
func (p *Prober) blameStoreLink(n *network) (cut, flaps error) {
	blame := func(f failures) error {
		return fmt.Errorf("%w: %v", controller.ErrBadLink, link{from: n.self.Name, to: "the store", failures: f})
	}
	p.failedAlone <<= 1
	if !slices.ContainsFunc(n.active, (*peer).fit) {
		return nil, nil
	}
	p.failedAlone |= p.database.failures >> 2 & 1 // the answers are up to two rounds behind
	if p.database.failures.cut() {
		cut = blame(p.database.failures)
	}
	if p.failedAlone.flaps() {
		flaps = blame(p.failedAlone)
	}
	return cut, flaps
}

// slowness returns an ErrSlowNode if this node waits too long for a processor or for the database.
func (p *Prober) slowness(n *network) error {
	usual := n.usual.Milliseconds()
	if wait := p.waits.median(); wait >= max(slowWait, slowFactor*n.usual) {
		return fmt.Errorf("%w: it waits %d ms for a processor, and a peer's round trip takes %d ms", ErrSlowNode, wait.Milliseconds(), usual)
	}
	if trip := p.database.trips.median(); n.slow(trip) {
		return fmt.Errorf("%w: a round trip to the store takes it %d ms, and a peer %d ms", ErrSlowNode, trip.Milliseconds(), usual)
	}
	return nil
}
