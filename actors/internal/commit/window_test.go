package commit_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// offer makes the shard offer messages, and returns the channel for the verdict on its commit.
func (s *shard) offer(awaited bool) <-chan storage.Status {
	s.mu.Lock()
	ok := commit.Offer(commit.Candidate{Member: &s.member, Lane: s.lanes.Of(s.id), Awaited: awaited})
	s.mu.Unlock()
	want(s.t, ok, true)
	return s.write("sent")
}

// take makes the shard take an offer, and reports whether it could.
func (s *shard) take(from *shard) bool {
	s.mu.Lock()
	ok := commit.Take(&from.member, commit.Candidate{Member: &s.member, Lane: s.lanes.Of(s.id)})
	s.mu.Unlock()
	if ok {
		s.write("received")
	}
	return ok
}

func (s *shard) received(bytes int, all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.member.Received(bytes, all)
}

func TestAJointStaysOpenAlongAChain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		began := time.Now()
		verdict := s[0].offer(true)
		for i := range 3 {
			synctest.Wait()
			want(t, s[i+1].take(s[i]), true)
			s[i].member.Answered()
			synctest.Wait()
			if i < 2 {
				s[i+1].offer(false)
			}
			s[i+1].received(0, true)
		}
		<-verdict
		want(t, time.Since(began), time.Millisecond) // the time of the store
		want(t, groups(), "[[0+1+2+3]]")
	})
}

// TestAWindowEnds lets a receiver be busy for ever, or stuck.
func TestAWindowEnds(t *testing.T) {
	t.Parallel()
	const step = 50 * time.Microsecond
	for name, row := range map[string]struct {
		stuck     bool
		awaitedAt time.Duration // negative for never
		bytes     int
		want      time.Duration
	}{
		"awaited":           {want: 250 * time.Microsecond},
		"awaited later":     {awaitedAt: 2 * time.Millisecond, want: 2 * time.Millisecond},
		"quiet":             {awaitedAt: -1, want: 5 * time.Millisecond},
		"large":             {awaitedAt: -1, bytes: 4 << 20, want: step},
		"stuck and awaited": {stuck: true, want: time.Millisecond},
		"stuck and quiet":   {stuck: true, awaitedAt: -1, want: 5 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, groups := startRecorded(t)
			s[0].offer(false)
			s[1].take(s[0])
			s[0].member.Answered()
			open := time.Duration(0)
			for ; s[0].member.Joined() && open < time.Second; open += step {
				pass(step)
				if row.awaitedAt >= 0 && open+step >= row.awaitedAt {
					s[0].member.Await()
				}
				synctest.Wait()
				if !row.stuck && s[1].member.Joined() {
					s[1].received(row.bytes, false)
				}
				synctest.Wait()
			}
			if open != row.want {
				t.Errorf("%s: the joint was open for %v, want %v", name, open, row.want)
			}
			want(t, groups(), "[[0+1]]")
		})
	}
}

func TestAnOfferEndsWithItsJoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		<-s[0].offer(true) // nobody answers
		want(t, s[1].take(s[0]), false)
		want(t, groups(), "[[0]]")
	})
}
