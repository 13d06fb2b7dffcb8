// Package linger decides whether a group commit waits for the senders that it has just answered.
//
// Senders that wait for each reply fall into groups that take turns, so that each commit is a fraction
// of what it could be. A short wait joins those groups. It is pure delay, though, if the senders do not
// return at once, so a [Backoff] makes such waits rare.
package linger

// maxPenalty is the most commits that go without a wait after one wait has timed out.
const maxPenalty = 1024

// Backoff skips more and more waits while they time out. The zero value allows the next wait.
type Backoff struct {
	penalty int // grows with each timeout, and shrinks with each wait that ends in time
	skip    int // the number of waits that are still to be skipped
}

// Allow reports whether the next commit may wait.
func (b *Backoff) Allow() bool {
	if b.skip > 0 {
		b.skip--
		return false
	}
	return true
}

// Returned records that the senders have returned in time.
func (b *Backoff) Returned() { b.penalty /= 2 }

// TimedOut records that the senders have not returned in time.
func (b *Backoff) TimedOut() {
	b.skip = b.penalty
	b.penalty = min(2*b.penalty+1, maxPenalty)
}
