package health

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file measures a node's links, and links.go judges them; see decision 0060.

const (
	// probeEvery is the average time between two rounds of probes. A probe that takes longer has failed.
	probeEvery = time.Second
	// databaseTimeout ends a probe of the database. It is longer than a round, because it costs a connection.
	databaseTimeout = 2 * time.Second
	// A round probes the node's two neighbors, rotatingPeers others in turn, and the ends of doubtful links.
	rotatingPeers = 3
	// These are the numbers of round trips, and of waits for a processor, whose median counts.
	tripsJudged = 7
	waitsJudged = 15
)

// Node is a running member of the cluster.
type Node struct {
	cluster.Member

	Owns bool // it owns shards
}

// aside reports whether the node leaves the shards to others, so that no other node needs a link to it.
func (n *Node) aside() bool { return n.State == cluster.Joining }

// Prober finds out whether a node should step aside because of its links or its processors. It times round
// trips that do no work, and compares them with those of its peers. All methods may be called concurrently with Run.
type Prober struct {
	// Nodes returns this node, and the other running ones in the order of their names.
	Nodes func() (self Node, others []Node)
	// Ask returns the result of a peer's Answer.
	Ask func(context.Context, cluster.Member) (*quernv1.PeerServiceDescribeResponse, error)
	// Database makes a round trip to the database. It is nil if the store has none.
	Database func(context.Context) error
	// Lacks reports whether this node is unable to use Consul, and to use the store.
	Lacks func() (consul, store bool)
	// Usage returns the CPU time of the process, and the number of processors that the process may use.
	Usage func() (cpu time.Duration, processors float64)

	verdict atomic.Pointer[verdict] // nil until the end of the first round

	// The remaining fields belong to Run.
	rounds         int
	peers          map[cluster.Incarnation]*peer
	database       history
	failedAlone    failures   // the probes of the database that failed while a peer's did not
	databaseResult chan error // not nil while a probe is in progress
	waits, fastest durations  // of each round: the wait for a processor, and the shortest round trip to a peer
	usage          []usage
	doubtful       map[string]bool
	blamedFor      int // the number of rounds in a row that have blamed this node for a link
	behindFor      int // likewise, those in which this node has lacked the store and a peer has lacked nothing
	running        sync.WaitGroup
}

// durations holds recent measurements, oldest first.
type durations []time.Duration

// with adds a measurement, and keeps the last n. Missing ones count as zero.
func (d durations) with(latest time.Duration, n int) durations {
	if d == nil {
		d = make(durations, n)
	}
	return append(d[1:], latest)
}

func (d durations) median() time.Duration {
	if d == nil {
		return 0
	}
	return slices.Sorted(slices.Values(d))[len(d)/2]
}

// history holds the recent probes of one link.
type history struct {
	failures failures
	trips    durations // of the probes that were answered
	latest   time.Duration
}

func (h *history) add(took time.Duration, err error) {
	h.failures <<= 1
	h.latest = took
	if err != nil {
		h.failures |= 1
		return
	}
	h.trips = h.trips.with(took, tripsJudged)
}

type peer struct {
	Node
	history

	probed bool                                 // in this round
	answer *quernv1.PeerServiceDescribeResponse // of this round, or nil
	idle   float64                              // the peer's idle processors, as of its last answer
	steady bool                                 // that answer had a steady link
}

// unfit reports whether the peer says that it could not take over shards.
func (p *peer) unfit() bool {
	return p.answer.GetLinks().GetLacksConsul() || p.answer.GetLinks().GetLacksStore()
}

// fit reports whether the peer says that it could take over shards.
func (p *peer) fit() bool { return p.answer != nil && !p.unfit() }

type usage struct {
	at  time.Time
	cpu time.Duration
}

// verdict is the immutable result of a round.
type verdict struct {
	speed    *quernv1.PeerSpeed // nil during the first rounds
	links    []*quernv1.PeerLink
	database failures
	suspects []cluster.Member
	troubles []string
	sick     error
	behind   bool
	crowds   bool

	missesOwner bool
}

// Answer returns the response to a peer's probe. It must not be modified.
func (p *Prober) Answer() *quernv1.PeerServiceDescribeResponse {
	v := p.verdict.Load()
	if v == nil {
		return &quernv1.PeerServiceDescribeResponse{Links: new(quernv1.PeerLinks)}
	}
	consul, store := p.Lacks()
	links := &quernv1.PeerLinks{Links: v.links, LacksConsul: consul, LacksStore: store || v.database.recent()}
	return &quernv1.PeerServiceDescribeResponse{Speed: v.speed, Links: links}
}

// Sick returns the reason why this node should step aside, or nil. The reason is a controller.ErrBadLink or an ErrSlowNode.
func (p *Prober) Sick() error {
	v := p.verdict.Load()
	if v == nil || v.sick == nil || !canBeSpared(p.Nodes()) {
		return nil
	}
	return v.sick
}

// Suspects implements controller.Config.Suspects.
func (p *Prober) Suspects() []cluster.Member {
	if v := p.verdict.Load(); v != nil {
		return v.suspects
	}
	return nil
}

// LeftBehind implements controller.Config.LeftBehind.
func (p *Prober) LeftBehind() bool {
	v := p.verdict.Load()
	return v != nil && v.behind
}

// Crowds implements controller.Config.Crowds.
func (p *Prober) Crowds() bool {
	v := p.verdict.Load()
	return v != nil && v.crowds
}

// MissesOwner reports whether this node's link to a node that owns shards is cut, whichever end is to blame.
func (p *Prober) MissesOwner() bool {
	v := p.verdict.Load()
	return v != nil && v.missesOwner
}

// Troubles describes this node's bad links to other nodes, whichever end is to blame.
func (p *Prober) Troubles() []string {
	if v := p.verdict.Load(); v != nil {
		return v.troubles
	}
	return nil
}

// Run probes until ctx ends.
func (p *Prober) Run(ctx context.Context) {
	defer p.running.Wait()
	for began := time.Now(); ; p.rounds++ {
		// Equal periods could keep in step with those in which a throttled process runs.
		period := probeEvery * time.Duration(750+p.rounds%500*189%500) / 1000
		pause := max(0, period-time.Since(began))
		due := time.Now().Add(pause)
		if !wake.After(pause, ctx.Done()) || ctx.Err() != nil {
			return
		}
		began = time.Now()
		p.waits = p.waits.with(began.Sub(due), waitsJudged)
		self, others := p.Nodes()
		peers := p.choose(self, others)
		p.probe(ctx, peers)
		p.verdict.Store(p.judge(self, peers))
	}
}

// choose returns a peer for each of the other nodes, and marks those that this round probes.
func (p *Prober) choose(self Node, others []Node) []*peer {
	known, n := p.peers, len(others)
	p.peers = make(map[cluster.Incarnation]*peer, n)
	next := max(0, slices.IndexFunc(others, func(o Node) bool { return o.Name > self.Name }))
	peers := make([]*peer, n)
	for i, node := range others {
		to := known[node.Incarnation]
		if to == nil {
			to = new(peer)
		}
		to.Node, to.answer = node, nil
		distance := (i - next + n) % n
		neighbor := distance == 0 || distance == n-1
		to.probed = neighbor || (distance+p.rounds*rotatingPeers)%(n-2) < rotatingPeers || p.doubtful[node.Name]
		peers[i], p.peers[node.Incarnation] = to, to
	}
	return peers
}

// probe makes the round trips of one round.
func (p *Prober) probe(ctx context.Context, peers []*peer) {
	round, cancel := context.WithTimeout(ctx, probeEvery)
	defer cancel()
	began := time.Now()
	var asking sync.WaitGroup
	for _, to := range peers {
		if !to.probed {
			continue
		}
		asking.Go(func() {
			answer, err := p.Ask(round, to.Member)
			to.add(time.Since(began), err)
			if err == nil {
				to.answer = answer
				to.idle = answer.GetSpeed().GetIdleProcessors()
				to.steady = anySteady(answer.GetLinks().GetLinks())
			}
		})
	}
	if p.Database != nil && len(peers) > 0 {
		err := p.probeDatabase(ctx, round.Done())
		p.database.add(time.Since(began), err)
	}
	asking.Wait()
}

// probeDatabase returns by the end of the round. It first waits for a probe that an earlier round has left behind.
func (p *Prober) probeDatabase(ctx context.Context, roundEnd <-chan struct{}) error {
	if p.databaseResult != nil {
		select {
		case <-p.databaseResult: //nolint:errcheck // that result is out of date
		case <-roundEnd:
			return context.DeadlineExceeded
		}
	}
	result := make(chan error, 1)
	p.running.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
		defer cancel()
		result <- p.Database(ctx)
	})
	select {
	case err := <-result:
		p.databaseResult = nil
		return err
	case <-roundEnd:
		p.databaseResult = result
		return context.DeadlineExceeded
	}
}

// measure returns this node's speed, which is nil during the first rounds, and the processors that it uses and leaves idle.
func (p *Prober) measure(peers []*peer) (speed *quernv1.PeerSpeed, used, idle float64) {
	fastest := probeEvery
	for _, to := range peers {
		if to.answer != nil {
			fastest = min(fastest, to.latest)
		}
	}
	p.fastest = p.fastest.with(fastest, tripsJudged)
	cpu, processors := p.Usage()
	p.usage = append(p.usage[max(0, len(p.usage)-waitsJudged):], usage{time.Now(), cpu})
	first := p.usage[0]
	used = (cpu - first.cpu).Seconds() / max(time.Since(first.at), probeEvery).Seconds()
	idle = max(0, processors-used)
	if p.rounds < tripsJudged {
		return nil, used, idle
	}
	trip := p.waits.median() + max(p.fastest.median(), p.database.trips.median())
	return &quernv1.PeerSpeed{RoundTripUs: trip.Microseconds(), IdleProcessors: idle}, used, idle
}
