// Package backoff computes the delays between retries, which double from a first delay up to a longest one.
//
// A loop uses a [Backoff]. Code that stores a count of failures uses [Delay], and code that stores its last delay
// uses [Grow]. No result overflows or exceeds the longest delay. The delays have no jitter, because some callers
// must be repeatable, and so have their own source of it.
package backoff

import (
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// Delay returns the first delay after some doublings. A negative number of doublings counts as 0.
// The delays can have any unit, and must not be negative.
func Delay[N int | uint32, D ~int | ~int64](doublings N, first, longest D) D {
	doublings = max(doublings, 0)
	if first > longest>>doublings {
		return longest
	}
	return first << doublings
}

// Grow returns the delay that follows last, which is 0 before the first delay.
func Grow[D ~int | ~int64](last, first, longest D) D {
	return max(Delay(1, last, longest), min(first, longest))
}

// Jitter changes a positive delay at random, by up to half in either direction.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// A Backoff is the sequence of delays of one loop. It is not safe for concurrent use.
type Backoff struct{ last, first, longest time.Duration }

// New returns a Backoff whose next delay is first.
func New(first, longest time.Duration) Backoff { return Backoff{first: first, longest: longest} }

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	b.last = Grow(b.last, b.first, b.longest)
	return b.last
}

// Wait sleeps for the next delay. It returns false if stop, which is usually ctx.Done(), is closed first.
func (b *Backoff) Wait(stop <-chan struct{}) bool { return wake.After(b.Next(), stop) }

// Reset starts again with the first delay.
func (b *Backoff) Reset() { b.last = 0 }
