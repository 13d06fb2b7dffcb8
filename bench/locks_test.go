package bench

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A spoiler is a node whose replies a test can alter. It also holds a function that ends the load.
type spoiler struct {
	*quern.Node
	enough           func()
	grants, releases atomic.Int64

	// The first hook can alter the nth grant, and the second can intercept the nth release. A
	// release that is not intercepted is sent to the node.
	granted  func(n int64, out *quernv1.LockServiceAcquireResponse)
	released func(n int64) (answered bool, err error)
}

func (s *spoiler) Invoke(ctx context.Context, op *handles.Operation) error {
	if op.Method == invoke.LockRelease && s.released != nil {
		if answered, err := s.released(s.releases.Add(1)); answered {
			return err
		}
	}
	err := s.Node.Invoke(ctx, op)
	if out, ok := op.Reply.(*quernv1.LockServiceAcquireResponse); ok && err == nil && out.GetHeld() {
		n := s.grants.Add(1)
		if s.granted != nil {
			s.granted(n, out)
		}
		if n == 1000 && s.released == nil {
			s.enough()
		}
	}
	return err
}

// last reports whether n is the hundredth release, and ends the load if so.
func (s *spoiler) last(n int64) bool {
	if n == 100 {
		s.enough()
	}
	return n == 100
}

// lockRun runs a workload until the spoiler ends the load.
func lockRun(t *testing.T, workload string, grace time.Duration, spoil func(*spoiler)) *Result {
	t.Helper()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.Background())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := &spoiler{Node: node, enough: cancel}
	spoil(s)
	r, err := Run(ctx, Config{Target: s, Workload: workload, Prefix: "k", Concurrency: 8, Duration: time.Hour, Grace: grace, pace: timerOnly})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestLockWorkloads(t *testing.T) {
	t.Parallel()
	for _, workload := range []string{"lock-cycle", "lock-contended"} {
		r := lockRun(t, workload, time.Minute, func(*spoiler) {})
		if !r.OK() || r.Acked == 0 || r.Acked != r.Ops || r.Applied != r.Acked || r.Errors > 0 {
			t.Errorf("%s: %+v", workload, r)
		}
	}
}

func TestLockCheckFindsWhatATargetDoes(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		spoil func(*spoiler)
		check func(r *Result) bool
	}{
		{"answers a lower token", func(s *spoiler) {
			s.granted = func(n int64, out *quernv1.LockServiceAcquireResponse) {
				if n == 100 {
					out.Token = 1
				}
			}
		}, func(r *Result) bool { return r.Violations > 0 }},
		{"grants to two", func(s *spoiler) {
			s.granted = func(n int64, _ *quernv1.LockServiceAcquireResponse) {
				if n == 100 { // another worker gets the lock while this worker still holds the lock
					if _, err := s.Lock("k0").ForceRelease(context.Background(), "spoiled"); err != nil {
						t.Error(err)
					}
					for s.grants.Load() < n+3 { // delay this reply while other workers take the lock
						runtime.Gosched()
					}
				}
			}
		}, func(r *Result) bool { return r.Violations > 0 }},
		{"acknowledges a release that it does not make", func(s *spoiler) {
			s.released = func(n int64) (bool, error) { return s.last(n), nil }
		}, func(r *Result) bool { return r.Lost == 1 && r.Violations == 0 }},
		{"makes a release of which it says nothing", func(s *spoiler) {
			s.released = func(n int64) (bool, error) {
				return s.last(n), failure.New(failure.OutcomeUnknown, "lost")
			}
		}, func(r *Result) bool { return r.OK() && r.Unknown == 1 }},
		{"has a stranger in", func(s *spoiler) {
			s.released = func(n int64) (bool, error) {
				if n == 100 {
					go func() {
						_, _ = s.Lock("k0").Grant(context.Background(), handles.LockOptions{Owner: "stranger", TTL: time.Hour, Wait: time.Minute})
						s.enough()
					}()
				}
				return false, nil
			}
		}, func(r *Result) bool { return r.Doubled == 1 }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			// The lock stays held, so its waiters use up the whole grace period.
			synctest.Test(t, func(t *testing.T) {
				if r := lockRun(t, "lock-contended", 5*time.Second, tt.spoil); !tt.check(r) {
					t.Errorf("%+v", r)
				}
			})
		})
	}
}

func TestLocksInUse(t *testing.T) {
	t.Parallel()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.Background())
	if _, err := node.Lock("k0").Grant(t.Context(), handles.LockOptions{Owner: "o", TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	if _, err := Run(t.Context(), Config{Target: node, Workload: "lock-contended", Prefix: "k"}); !errors.Is(err, ErrKeysUsed) {
		t.Errorf("got %v", err)
	}
	if _, err := Run(t.Context(), Config{Target: node, Workload: "lock-cycle", Pipeline: 2}); !errors.Is(err, ErrConfig) {
		t.Errorf("got %v", err)
	}
}
