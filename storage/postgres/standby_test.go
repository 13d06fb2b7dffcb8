//go:build system

package postgres_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// interruptWaits calls pg_cancel_backend or pg_terminate_backend for every session of the farm's first server
// that waits for a standby, until the returned function is called.
func (f farm) interruptWaits(t *testing.T, function string) (stop func()) {
	t.Helper()
	job := f.session(t, `SELECT 1`)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		_ = poll.Until(ctx, func() bool {
			_, err := job.Exec(ctx, `SELECT `+function+`(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'`)
			if err != nil && ctx.Err() == nil {
				t.Error(err)
			}
			return err != nil
		})
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// settledReads returns each type of read for shard 1, as a process that does not own the shard makes them.
func settledReads(ctx context.Context, s storage.Surveyor) map[string]func() error {
	ctx = storage.Settled(ctx)
	key := []byte("k")
	return map[string]func() error{
		"Read": func() error { return s.Read(ctx, 1, [][]byte{key}, func(int, []byte) {}) },
		"Scan": func() error { return s.Scan(ctx, 1, nil, nil, func(_, _ []byte) bool { return true }) },
		"Survey": func() error {
			return s.Survey(ctx, []storage.Probe{{Shard: 1, From: key}}, func(int, []byte, []byte) {})
		},
	}
}

// TestNothingSucceedsWithoutStandby interrupts every wait for a synchronous standby that is down. The commits
// are then visible on the server, so no call that depends on them may succeed.
func TestNothingSucceedsWithoutStandby(t *testing.T) {
	t.Parallel()
	for _, function := range []string{"pg_cancel_backend", "pg_terminate_backend"} {
		t.Run(function, func(t *testing.T) {
			t.Parallel()
			f := newFarm(t, 1)
			o := postgres.Hasty(f.options(nil))
			owner := openSpread(t, o)
			reader := openSpread(t, o)
			own(t, owner, 1)
			lone := postgres.Hasty(postgres.Options{URL: f.fresh().url(0), Lone: true})
			must(t, open(t, lone).Close(t.Context()))
			stop := f.interruptWaits(t, function)
			b := batch(1, 5, "k", "unreplicated")
			b.Time = 100
			if v := <-commitWithoutStandby(t, f.servers[0], owner, b); v.Status != storage.Unclear {
				t.Fatalf("the commit: %+v", v)
			}
			must(t, problem(t, reader, "main"))

			calls := settledReads(t.Context(), reader)
			calls["Raise"] = func() error {
				_, err := owner.Raise(t.Context(), []storage.Raise{{Shard: 1, From: 5, Epoch: 6, Incarnation: self}})
				return err
			}
			calls["Confirm"] = func() error {
				return owner.Confirm(t.Context(), []storage.ShardEpoch{{Shard: 2}})[0].Err
			}
			calls["Open"] = func() error {
				s, err := postgres.Open(t.Context(), lone)
				if err == nil {
					err = s.Close(t.Context())
				}
				return err
			}
			var all sync.WaitGroup
			for name, call := range calls {
				all.Go(func() {
					err := call()
					if !errors.Is(err, postgres.ErrUnavailable) || !strings.Contains(err.Error(), "synchronous") {
						t.Errorf("%s without the standby: %v", name, err)
					}
				})
			}
			all.Wait()

			stop()
			admin(t, f.servers[0], `ALTER SYSTEM RESET synchronous_standby_names`, `SELECT pg_reload_conf()`)
			for _, call := range calls {
				eventually(t, func() bool { return call() == nil })
			}
		})
	}
}

// TestSettledReadAcrossFailover restarts a primary, which makes a commit visible that its standby lacks. The
// standby is promoted while a read that has seen the commit waits for it.
func TestSettledReadAcrossFailover(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1)
	standby, url := f.withStandby(t, true)
	o := postgres.Still(postgres.Options{URL: url, Patience: time.Minute, Timeout: time.Minute}, nil)
	owner := openSpread(t, o)
	reader := openSpread(t, o)
	own(t, owner, 1)
	read := func() (value string, err error) {
		err = reader.Read(storage.Settled(t.Context()), 1, [][]byte{[]byte("k")}, func(_ int, found []byte) { value = string(found) })
		return value, err
	}
	if value, err := read(); err != nil || value != "v" {
		t.Fatalf("with the standby: %q, %v", value, err)
	}
	const waiting = `EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')`
	must(t, standby.Stop())
	var calls sync.WaitGroup
	defer calls.Wait()
	calls.Go(func() {
		wantCommit(t, owner, batch(1, 5, "k", "unreplicated"), storage.Unclear, postgres.ErrUnavailable)
	})
	eventually(t, func() bool { return f.is(t, 0, waiting) })
	must(t, errors.Join(f.servers[0].Kill(), f.servers[0].Start(t.Context())))

	returned := make(chan struct{})
	calls.Go(func() {
		defer close(returned)
		if value, err := read(); value == "unreplicated" || (err != nil && !errors.Is(err, postgres.ErrTimeline)) {
			t.Errorf("across the failover: %q, %v", value, err)
		}
	})
	eventually(t, func() bool { return t.Failed() || f.is(t, 0, waiting) })
	must(t, errors.Join(f.servers[0].Kill(), standby.Start(t.Context())))
	admin(t, standby, `SELECT pg_promote()`)
	<-returned
	if value, err := read(); err != nil || value != "v" {
		t.Errorf("after the failover: %q, %v", value, err)
	}
}

// TestRepeatedChangeWaitsForStandby checks that a change of the list of servers does not succeed merely because
// an interrupted attempt has made it visible.
func TestRepeatedChangeWaitsForStandby(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1).andCommon(t)
	s := f.grow(t, postgres.Hasty(f.options(nil)))
	own(t, s, 1)
	f.interruptWaits(t, "pg_cancel_backend")
	b := batch(1, 5, "k", "unreplicated")
	b.Time = 100
	<-commitWithoutStandby(t, f.servers[0], s, b)
	wantError(t, s.Drain(t.Context(), "pg2"), postgres.ErrUnavailable, "synchronous")
}
