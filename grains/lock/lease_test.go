package lock_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func (s *lockSim) mustAcquire(ttl time.Duration) {
	s.tb.Helper()
	if err := s.call(acquireBy("a", ttl, 0), &quernv1.LockServiceAcquireResponse{}); err != nil {
		s.tb.Fatal(err)
	}
}

func (s *lockSim) mustRenew(ttl time.Duration) {
	s.tb.Helper()
	if err := s.call(&quernv1.LockServiceRenewRequest{Token: 1, Ttl: seconds(ttl)}, &quernv1.LockServiceRenewResponse{}); err != nil {
		s.tb.Fatal(err)
	}
}

// TestLeaseEndsOnTimeThroughReloads abandons a lease, and reloads the lock up to 20 times.
// Each reload may come with a clock that has jumped ahead, which must not count as time that the lease has had.
func TestLeaseEndsOnTimeThroughReloads(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(seeds.One(t), 0))
	for _, ttl := range []time.Duration{500 * time.Millisecond, 8 * time.Second, 30 * time.Second, time.Hour, 23 * time.Hour} {
		for round := range 60 {
			s := newLockSim(t)
			limit := ttl
			switch round % 3 {
			case 0:
				s.mustAcquire(ttl)
			case 1: // as Lease.Leave does
				s.mustAcquire(time.Minute)
				s.mustRenew(time.Minute)
				s.mustRenew(ttl)
			default:
				s.mustAcquire(ttl)
				s.mustRenew(ttl)
				limit += ttl
			}
			var up time.Duration // how long the lock has been served
			for reloads := 0; s.lock.Due() != 0; reloads++ {
				until := s.now + 1 + r.Int64N(ttl.Milliseconds()/3)
				if reloads == 20 {
					until += 2 * limit.Milliseconds()
				}
				for s.lock.Due() != 0 && s.now < until {
					d := time.Duration(min(until, max(s.now, s.lock.Due()))-s.now) * time.Millisecond
					s.advance(d)
					up += d
				}
				if up > limit {
					t.Fatalf("TTL %v, round %d: the lease has lasted for %v, limit %v", ttl, round, up, limit)
				}
				s.reload()
				limit += min(max(ttl/16, time.Second), 10*time.Minute)
				s.now += r.Int64N(2) * r.Int64N(2*ttl.Milliseconds())
				if r.IntN(2) == 0 {
					s.get()
				}
			}
			if up < ttl {
				t.Fatalf("TTL %v, round %d: the lease has ended after %v", ttl, round, up)
			}
		}
	}
}

// TestCostOfALease checks that the updates of a stored lease end with its first renewal, and that watchers see none of them.
func TestCostOfALease(t *testing.T) {
	t.Parallel()
	const ttl = 30 * time.Second
	s := newLockSim(t)
	s.mustAcquire(ttl)
	s.advance(999 * time.Millisecond)
	if s.commits != 1 {
		t.Errorf("%d commits in the first second", s.commits)
	}
	s.advance(ttl/3 - 999*time.Millisecond)
	s.mustRenew(ttl)
	if s.commits > 1+8 {
		t.Errorf("%d commits up to the first renewal", s.commits)
	}
	const renewals = 360
	s.commits = 0
	for range renewals {
		s.advance(ttl / 3)
		before := s.commits
		s.mustRenew(ttl)
		if s.commits != before {
			t.Fatal("a renewal has changed the record")
		}
	}
	if s.commits > renewals/2 { // the timer fires, and is set again
		t.Errorf("%d commits in an hour", s.commits)
	}
	if s.events != 1 {
		t.Errorf("%d events", s.events)
	}
}
