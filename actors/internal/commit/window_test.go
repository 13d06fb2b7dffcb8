package commit_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// open makes the shard open a joint, in which it then has a hold. It returns the channel for the verdict on its commit.
func (s *shard) open(waiter commit.Waiter) <-chan storage.Status {
	s.mu.Lock()
	s.member.Hold()
	ok := commit.Open(commit.Candidate{Member: &s.member, Lane: s.lanes.Of(s.id), Waiter: waiter})
	s.mu.Unlock()
	want(s.t, ok, true)
	return s.write("sent")
}

// receive makes the shard join a sender and take its message, for which it then has a hold. It reports whether it could.
func (s *shard) receive(from *shard) bool {
	s.mu.Lock()
	ok := commit.Follow(&from.member, commit.Candidate{Member: &s.member, Lane: s.lanes.Of(s.id)})
	s.mu.Unlock()
	if ok {
		s.member.Hold()
		s.write("received")
	}
	return ok
}

func (s *shard) progress(bytes int) (full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.member.Progress(bytes)
}

func TestAJointStaysOpenAlongAChain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		began := time.Now()
		verdict := s[0].open(commit.Caller)
		for i := range 3 {
			synctest.Wait()
			want(t, s[i+1].receive(s[i]), true)
			s[i].member.Release(&s[i+1].member)
		}
		synctest.Wait()
		s[3].member.Release(&s[0].member)
		<-verdict
		want(t, time.Since(began), time.Millisecond) // the time of the store
		want(t, groups(), "[[0+1+2+3]]")
	})
}

func TestHoldsKeepOnlyTheirOwnJointOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, _ := startRecorded(t)
		began := time.Now()
		s[2].open(commit.Nobody)
		verdict := s[0].open(commit.Nobody)
		s[1].receive(s[0])
		s[1].member.Release(nil)
		synctest.Wait()
		want(t, s[0].member.Joined(), true)
		s[0].member.Release(&s[1].member)
		<-verdict
		want(t, time.Since(began), time.Millisecond)
		want(t, s[2].member.Joined(), true)
	})
}

func TestUnite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		s[0].open(commit.Nobody)
		want(t, commit.Unite(&s[0].member, &s[1].member), false) // the receiver is in no joint
		s[1].open(commit.Nobody)
		want(t, commit.Unite(&s[0].member, &s[1].member), true)
		s[1].setBusy(true)
		want(t, s[1].member.Reserve(3<<20), true)
		want(t, s[0].progress(0), false)
		s[0].setBusy(true)
		want(t, s[1].member.Reserve(1<<20), false)
		want(t, commit.Unite(&s[0].member, &s[1].member), false) // the joint is full
		want(t, s[0].progress(0), true)
		s[0].setBusy(false)
		s[1].setBusy(false)
		pass(time.Second)
		want(t, groups(), "[[0+1]]")
	})
}

func TestNoSenderUnitesWithAStuckReceiver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, _ := startRecorded(t)
		s[1].setBusy(true)
		s[1].open(commit.Nobody)
		pass(10 * time.Millisecond)
		s[0].open(commit.Nobody)
		want(t, commit.Unite(&s[0].member, &s[1].member), false)
	})
}

// TestAWindowEnds lets a receiver be busy for ever, or stuck.
func TestAWindowEnds(t *testing.T) {
	t.Parallel()
	const step = 50 * time.Microsecond
	for name, row := range map[string]struct {
		stuck      bool
		awaitedAt  time.Duration // negative for never
		bytes      int
		queued     int
		byMessages bool
		want       time.Duration
	}{
		"awaited":            {want: 250 * time.Microsecond},
		"awaited later":      {awaitedAt: 2 * time.Millisecond, want: 2 * time.Millisecond},
		"quiet":              {awaitedAt: -1, want: 5 * time.Millisecond},
		"large":              {awaitedAt: -1, bytes: 4 << 20, want: step},
		"flood":              {awaitedAt: -1, queued: 200_000, want: 20 * time.Millisecond},
		"large flood":        {awaitedAt: -1, queued: 3 << 20, want: 100 * time.Millisecond},
		"flood and a caller": {queued: 200_000, want: 250 * time.Microsecond},
		"flood and messages": {byMessages: true, queued: 20_000, want: 2 * time.Millisecond},
		"chain and messages": {byMessages: true, want: 250 * time.Microsecond},
		"stuck and awaited":  {stuck: true, want: time.Millisecond},
		"stuck and quiet":    {stuck: true, awaitedAt: -1, want: 5 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, groups := startRecorded(t)
			s[0].open(commit.Nobody)
			s[1].receive(s[0])
			s[0].member.Release(nil)
			s[1].member.Reserve(row.queued)
			waiter := commit.Caller
			if row.byMessages {
				waiter = commit.Messages
			}
			open := time.Duration(0)
			for ; s[0].member.Joined() && open < time.Second; open += step {
				pass(step)
				if row.awaitedAt >= 0 && open+step >= row.awaitedAt {
					s[0].member.Await(waiter)
				}
				synctest.Wait()
				if !row.stuck && s[1].member.Joined() {
					s[1].progress(row.bytes)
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

func TestAnInvitationEndsWithItsJoint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, groups := startRecorded(t)
		<-s[0].open(commit.Caller) // nobody answers
		want(t, s[1].receive(s[0]), false)
		want(t, groups(), "[[0]]")
	})
}
