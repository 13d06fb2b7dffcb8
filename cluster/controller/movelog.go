package controller

import (
	"slices"
	"sync"
	"time"
)

const (
	// A node reports the pauses of the shards that it most recently received, up to the limit
	// maxPauses. A pause is the time for which the shard was unavailable. The node stops reporting
	// the pauses once the duration pausesKept has passed since the last handover.
	maxPauses  = 1024
	pausesKept = 10 * time.Minute
)

// moveLog holds the information that a node reports about handovers. It is safe for concurrent
// use.
type moveLog struct {
	mu     sync.Mutex
	moving map[uint32]Move // replaced as a whole, never modified
	pauses []time.Duration
	last   time.Duration // when the last pause ended
}

func (l *moveLog) show(m *moves) {
	var moving map[uint32]Move
	if len(m.inProgress)+len(m.setbacks) > 0 {
		moving = make(map[uint32]Move)
	}
	for shard, b := range m.setbacks {
		moving[shard] = Move{To: b.to, TakenBack: b.times, Why: b.why}
	}
	for shard, to := range m.inProgress {
		b := moving[shard]
		b.To = to
		moving[shard] = b
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.moving = moving
}

// served records that a shard is now being served, and how long ago the shard was offered.
func (l *moveLog) served(now, pause time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now > l.last+pausesKept {
		l.pauses = nil
	}
	l.last = now
	if len(l.pauses) == maxPauses {
		l.pauses = slices.Delete(l.pauses, 0, maxPauses/2)
	}
	l.pauses = append(l.pauses, pause)
}

// Moves describes current and recent handovers.
type Moves struct {
	// Shards holds the shards that this node is handing over.
	Shards map[uint32]Move
	// Received is the number of shards that were recently handed over to this node. Median and
	// Longest describe how long calls to those shards had to wait, from the offer until the shard
	// was served.
	Received        int
	Median, Longest time.Duration
}

// Move is a shard that is being handed over.
type Move struct {
	// To is the name of the receiver, or "" if no member can take the shard.
	To string
	// TakenBack is the number of times that the move was aborted because the shard was not drained
	// in time, and Why is the latest reason. An aborted move is retried.
	TakenBack int
	Why       string
}

// Moves returns this node's current and recent handovers.
func (ctl *Controller) Moves() Moves {
	l := &ctl.moves
	l.mu.Lock()
	defer l.mu.Unlock()
	m := Moves{Shards: l.moving}
	if len(l.pauses) == 0 || ctl.cfg.Clock() > l.last+pausesKept {
		return m
	}
	sorted := slices.Sorted(slices.Values(l.pauses))
	m.Received = len(sorted)
	m.Median = sorted[len(sorted)/2]
	m.Longest = sorted[len(sorted)-1]
	return m
}
