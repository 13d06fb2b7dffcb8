package health

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// A node is judged by the median of its last probes, which are two seconds apart on average.
	probesJudged = 7
	probeTimeout = 2 * time.Second
	// probedPeers is the number of peers that each probe asks. The first answer counts, so that one slow
	// peer does not make the others look slow.
	probedPeers = 2
	// A slow node needs slowFactor times as long as a peer, and at least slowMargin longer.
	slowFactor = 4
	slowMargin = 50 * time.Millisecond
	// roomFactor is how many idle processors that peer must have for each one that the slow node uses. A node
	// that is slow because it is busy would otherwise pass on its problem with its shards.
	roomFactor = 2
)

// ErrSlowNode means that a node is much slower than a peer, although its load does not explain that.
var ErrSlowNode = errors.New("the node is much slower than its peers")

// Speedometer finds out whether a member's processors or links are much slower than those of its peers.
// It times round trips that do no work. Each is timed from when it was due, so that the wait for a
// processor counts too. The methods Speed and Slow may be called concurrently with Run.
type Speedometer struct {
	// Peers returns the other members that accept shards. The first ones are probed.
	Peers func() []cluster.Member
	// Ask returns a peer's speed, which is nil if the peer does not know it.
	Ask func(context.Context, cluster.Member) (*quernv1.PeerSpeed, error)
	// Database makes a round trip to the database server. It is nil if the store has none.
	Database func(context.Context) error
	// Usage returns the CPU time of the process, and the number of processors that the process may use.
	Usage func() (cpu time.Duration, processors float64)

	probes  []probe // belongs to Run; oldest first
	verdict atomic.Pointer[verdict]
}

type probe struct {
	ended     time.Time
	roundTrip time.Duration
	cpu       time.Duration // of the process, when the probe ended
}

type verdict struct {
	speed *quernv1.PeerSpeed
	slow  error
}

// Speed returns the node's speed, or nil if it is unknown. The result must not be modified.
func (s *Speedometer) Speed() *quernv1.PeerSpeed {
	if v := s.verdict.Load(); v != nil {
		return v.speed
	}
	return nil
}

// Slow returns an ErrSlowNode, or nil.
func (s *Speedometer) Slow() error {
	if v := s.verdict.Load(); v != nil {
		return v.slow
	}
	return nil
}

// Run probes until ctx ends.
func (s *Speedometer) Run(ctx context.Context) {
	for n := int64(0); ; n++ {
		// Equal pauses could keep in step with the periods in which a throttled process runs.
		pause := time.Duration(1500+n*379%1000) * time.Millisecond
		due := time.Now().Add(pause)
		if !wake.After(pause, ctx.Done()) {
			return
		}
		roundTrip, peers := s.probe(ctx, due)
		s.verdict.Store(s.judge(roundTrip, peers))
	}
}

// probe returns the time from due until the first peer and the database had answered, and the speeds of the
// peers that answered, by name.
func (s *Speedometer) probe(ctx context.Context, due time.Time) (time.Duration, map[string]*quernv1.PeerSpeed) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var (
		asking             sync.WaitGroup
		mu                 sync.Mutex
		toPeer, toDatabase time.Duration
		speeds             = make(map[string]*quernv1.PeerSpeed)
	)
	peers := s.Peers()
	for _, peer := range peers[:min(len(peers), probedPeers)] {
		asking.Go(func() {
			speed, err := s.Ask(ctx, peer)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if len(speeds) == 0 {
				toPeer = time.Since(due)
			}
			speeds[peer.Name] = speed
		})
	}
	if s.Database != nil && len(peers) > 0 {
		_ = s.Database(ctx) // the store reports its own failures
		toDatabase = time.Since(due)
	}
	asking.Wait()
	return max(toPeer, toDatabase), speeds
}

// judge records a probe. It returns nil if there are too few probes since the last one that no peer answered.
func (s *Speedometer) judge(roundTrip time.Duration, peers map[string]*quernv1.PeerSpeed) *verdict {
	if len(peers) == 0 {
		s.probes = nil
		return nil
	}
	cpu, processors := s.Usage()
	last := probe{ended: time.Now(), roundTrip: roundTrip, cpu: cpu}
	s.probes = append(s.probes, last)
	if len(s.probes) < probesJudged {
		return nil
	}
	s.probes = s.probes[len(s.probes)-probesJudged:]
	first := s.probes[0]
	used := (last.cpu - first.cpu).Seconds() / last.ended.Sub(first.ended).Seconds()
	own := s.medianRoundTrip()
	v := &verdict{speed: &quernv1.PeerSpeed{RoundTripUs: own.Microseconds(), IdleProcessors: max(0, processors-used)}}
	for name, peer := range peers {
		theirs := time.Duration(peer.GetRoundTripUs()) * time.Microsecond
		slower := own >= slowFactor*theirs && own >= theirs+slowMargin
		if slower && peer.GetIdleProcessors() > roomFactor*used {
			v.slow = fmt.Errorf("%w: a round trip takes it %d ms, and %s %d ms", ErrSlowNode, own.Milliseconds(), name, theirs.Milliseconds())
		}
	}
	return v
}

func (s *Speedometer) medianRoundTrip() time.Duration {
	times := make([]time.Duration, len(s.probes))
	for i, p := range s.probes {
		times[i] = p.roundTrip
	}
	slices.Sort(times)
	return times[len(times)/2]
}
