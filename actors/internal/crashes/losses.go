package crashes

import "time"

// This file notices that a shard's owner was lost, and decides for how long the shard is then cautious.

const (
	// seriesGap is the longest time between two losses of a series.
	seriesGap = 2 * time.Hour
	// handoverWithin is how soon an activation must follow a release, so that its handlers need not wait until
	// the record names their process. A crash before that commit goes unnoticed, which this limit keeps from
	// happening again and again.
	handoverWithin = 3 * time.Second
)

// longestCautions limits the caution after the first, the second and any later loss of a series. Caution
// delays every call, and most losses have nothing to do with a handler.
var longestCautions = [...]time.Duration{time.Minute, 10 * time.Minute, 2 * seriesGap}

// losses describes a shard's latest series of lost owners. All times are milliseconds of the shard's clock.
type losses struct {
	Count int `json:"count"`
	// LastAt is when the last loss was noticed, and Gap is the time since the one before, or 0.
	LastAt int64 `json:"last_at"`
	Gap    int64 `json:"gap,omitempty"`
	// CautiousUntil passes to later owners, because a shard often moves again soon after a takeover.
	CautiousUntil int64 `json:"cautious_until"`
}

// add counts a loss. Whatever has caused the last two is likely to return at the same pace, so the caution
// lasts for twice the time between them.
func (s *losses) add(now int64) {
	s.Gap = now - s.LastAt
	if s.Count == 0 || s.Gap > seriesGap.Milliseconds() {
		s.Count, s.Gap = 0, 0
	}
	longest := longestCautions[min(s.Count, len(longestCautions)-1)]
	s.Count++
	s.LastAt = now
	s.CautiousUntil = max(s.CautiousUntil, now+s.pace(longestCautions[0], longest).Milliseconds())
}

// pace returns twice the time between the last two losses, within the given limits.
func (s *losses) pace(shortest, longest time.Duration) time.Duration {
	return min(max(2*time.Duration(s.Gap)*time.Millisecond, shortest), longest)
}

// cautious reports whether all calls need marks.
func (l *Ledger) cautious() bool {
	return l.losses.Count > 0 && l.shard.Now() < l.losses.CautiousUntil
}

// succeed draws the conclusions from how the previous activation has ended. A shard that has no record has
// never run a handler, and gets one only when it does.
func (l *Ledger) succeed(found storedLedger) {
	now := l.shard.Now()
	l.losses = found.Losses
	l.stored.signed = found.Process == l.node.Process
	l.inUse = found.Process != "" || found.ReleasedAt != 0
	if found.Process != "" && !l.stored.signed {
		l.losses.add(now)
	}
	handedOver := found.ReleasedAt != 0 && now-found.ReleasedAt < handoverWithin.Milliseconds()
	l.awaitsName = !l.stored.signed && !handedOver
	l.backlogOpen = l.cautious()
	if l.cautious() {
		l.node.cautions.Store(l, time.Now().Add(time.Duration(l.losses.CautiousUntil-now)*time.Millisecond))
	}
	l.sign()
}

// Cautious returns the number of the node's shards that are cautious. Any goroutine may call it.
func (n *Node) Cautious() (shards int) {
	for _, value := range n.cautions.Range {
		if end, _ := value.(time.Time); time.Now().Before(end) {
			shards++
		}
	}
	return shards
}

// staying reports whether the shard is neither being handed over nor stopping.
func (l *Ledger) staying() bool { return l.shard.Serving() && !l.shard.Stopping() }

// sign makes the record name this process, unless it does, or need not.
func (l *Ledger) sign() {
	pending := l.stored.inFlight && l.stored.willBeSigned
	if l.inUse && !l.stored.signed && !pending && l.staying() && l.mayMark() {
		l.change()
	}
}
