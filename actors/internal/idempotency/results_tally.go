package idempotency

import "github.com/quern-io/quern/actors/internal/host"

// loadableBytes is the total size of the results that a grain of an earlier release keeps at most.
const loadableBytes = 16 << 20

// A ResultTally holds the number, total size and age of a set of stored results.
type ResultTally struct {
	Count, Bytes int
	Oldest       int64 // the time of the oldest result, or 0 if there is no result
}

// Add counts a result that was stored at the given time.
func (n *ResultTally) Add(at int64, bytes int) {
	n.Count++
	n.Bytes += bytes
	n.Oldest = host.Earlier(n.Oldest, at)
}

// Remove takes out a result. The field Oldest remains a lower bound.
func (n *ResultTally) Remove(bytes int) {
	n.Count = max(0, n.Count-1)
	n.Bytes = max(0, n.Bytes-bytes)
}

// Include raises the tally to another tally of the same results. Both may be incomplete.
func (n *ResultTally) Include(other ResultTally) {
	n.Count = max(n.Count, other.Count)
	n.Bytes = max(n.Bytes, other.Bytes)
	n.Oldest = host.Earlier(n.Oldest, other.Oldest)
}

// Reaches reports whether the results have reached the limits of earlier releases, which keep the given
// number of results.
func (n *ResultTally) Reaches(limit int) bool { return n.Count >= limit || n.Bytes >= loadableBytes }

// FarExceeds reports whether the results exceed those limits by more than an eighth. This margin lets
// calls continue while the cluster records the feature that lifts the limits, or while a scan makes room.
func (n *ResultTally) FarExceeds(limit int) bool {
	return n.Count > limit+limit/8 || n.Bytes > loadableBytes+loadableBytes/8
}
