package txn

import (
	"slices"
	"testing"
	"time"
)

var bob = QueueID{Kind: "Account", Key: "bob"}

func popAll(s *LockQueues[string]) (items []string) {
	for s.Has(bob) {
		items = append(items, s.Pop(bob))
	}
	return items
}

func TestHoldersComeFirstAndThenTheOldest(t *testing.T) {
	t.Parallel()
	fill := func() *LockQueues[string] {
		s := new(LockQueues[string])
		s.Join(bob, "young", Age{began: 9000})
		s.Join(bob, "holder", Age{began: EffectiveStart(9500, true)})
		s.Join(bob, "twin", Age{began: 9000})
		s.Join(bob, "old", Age{began: EffectiveStart(8000, false)})
		s.Join(bob, "starving", Age{began: 1000})
		return s
	}
	want := []string{"starving", "holder", "old", "young", "twin"}
	s := fill()
	if got := popAll(s); !slices.Equal(got, want) || s.Any() {
		t.Errorf("the order is %q, want %q; a line is left: %t", got, want, s.Any())
	}
	s = fill()
	removed := s.Remove(bob, func(item string) bool { return item == "old" })
	if got := popAll(s); !slices.Equal(removed, []string{"old"}) || !slices.Equal(got, slices.Delete(want, 2, 3)) {
		t.Errorf("%q are left after removing %q", got, removed)
	}
}

func TestAGrainIsOwedOnlyToThoseWhoHaveWaited(t *testing.T) {
	t.Parallel()
	var s LockQueues[string]
	s.Join(bob, "waited", Age{began: 5})
	if s.HasPriority(bob) {
		t.Error("the grain is owed before any slow handler")
	}
	s.Prioritize(bob)
	s.Join(bob, "late", Age{began: 6})
	s.Join(bob, "retried", Age{began: 4})
	for _, want := range []bool{true, true, false} {
		if got, item := s.HasPriority(bob), s.Pop(bob); got != want {
			t.Errorf("owed to %q: %t", item, got)
		}
	}
}

func TestAdmissionFollowsTheOpenRequests(t *testing.T) {
	t.Parallel()
	var s LockQueues[string]
	for range maxOpenRequests {
		if !s.MayRequest(bob) {
			t.Fatal("a try is not admitted below the limit")
		}
		s.RequestSent(bob)
	}
	if s.MayRequest(bob) || !s.MayRequest(QueueID{Kind: "Account", Key: "cat"}) {
		t.Error("the limit does not apply to exactly one grain")
	}
	for range maxOpenRequests {
		s.RequestEnded(bob)
	}
	if len(s.requests) != 0 {
		t.Errorf("the counts %v are left", s.requests)
	}
}

func TestLockTimeoutGrowsWithAge(t *testing.T) {
	t.Parallel()
	for age, want := range map[int64]time.Duration{-9000: time.Second, 0: time.Second, 3000: 3 * time.Second, 60_000: 5 * time.Second} {
		if got := LockTimeout(age); got != want {
			t.Errorf("after %d ms, the patience is %v, want %v", age, got, want)
		}
	}
}
