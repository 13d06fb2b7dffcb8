//go:build system || long

package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// TestSecondLoneNodeIsRefused checks that two standalone nodes cannot use a schema at the same
// time.
func TestSecondLoneNodeIsRefused(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	log, waited := delays()
	options := postgres.Hasty(postgres.Options{URL: server.URL(schema()), Lone: true, Logger: log})
	first := open(t, options)
	_, err := postgres.Open(t.Context(), options)
	if !errors.Is(err, postgres.ErrTaken) || !strings.Contains(err.Error(), "quern from a local socket") {
		t.Errorf("second: %v", err)
	}
	beside := options
	beside.URL = server.URL(schema())
	if err := open(t, beside).Close(t.Context()); err != nil {
		t.Error(err)
	}
	if err := first.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if err := open(t, options).Close(t.Context()); err != nil {
		t.Error(err)
	}
	if waited() {
		t.Error("after a clean end the next one waited")
	}
}

// delays returns a logger and a function. The function reports whether a store has logged
// that it is waiting for the previous owner.
func delays() (log *slog.Logger, waited func() bool) {
	var told lockedBuffer
	return slog.New(slog.NewTextHandler(&told, nil)), func() bool { return strings.Contains(told.String(), "was not stopped cleanly") }
}

// lockedBuffer is a buffer that is safe for concurrent use.
type lockedBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// TestLostLock terminates the session that holds the lock. The owner must be notified, and must
// reacquire the lock before raising an epoch. The shard then still has the owner's epoch, because
// no other node took over.
func TestLostLock(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	lost := make(chan error, 1)
	log, waited := delays()
	options := postgres.Hasty(postgres.Options{URL: server.URL(), Lone: true, Logger: log, OnLost: func(err error) { lost <- err }})
	options.Patience = time.Minute
	s := open(t, options)
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	admin(t, server, `SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory'`)
	if err := <-lost; !errors.Is(err, postgres.ErrUnavailable) {
		t.Errorf("lost: %v", err)
	}
	raise(t, s, storage.Raise{Shard: 1, From: 1, Epoch: 2})
	if waited() {
		t.Error("it waited for an owner before, although nobody had the lock meanwhile")
	}
}

// TestLockLostToAnother lets a second node take the lock that the first node has lost. The second
// node must wait until the first node has noticed the loss. The first node must raise no epoch
// until the second node has closed, and must then find that its own epoch is out of date.
func TestLockLostToAnother(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	lost := make(chan struct{}, 1)
	set := metrics.NewSet()
	options := postgres.Hasty(postgres.Options{URL: server.URL(), Lone: true, Metrics: set, OnLost: func(error) { lost <- struct{}{} }})
	first := open(t, options)
	defer func() { _ = first.Close(context.WithoutCancel(t.Context())) }()
	raise(t, first, storage.Raise{Shard: 1, Epoch: 1})

	options.OnLost = func(err error) { t.Errorf("the second one has lost the lock: %v", err) }
	options.LockWait, options.Metrics = 30*time.Second, nil
	second := make(chan *postgres.Store, 1)
	go func() { second <- open(t, options) }()
	eventually(t, func() bool { return waiting(t, server.URL()) })
	admin(t, server, `SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND granted AND mode = 'ExclusiveLock'`)
	next := <-second
	select {
	case <-lost:
	default:
		t.Error("the second one serves before the first has noticed")
	}
	raise(t, next, storage.Raise{Shard: 1, Epoch: 2, Incarnation: other})
	again := []storage.Raise{{Shard: 1, From: 1, Epoch: 2, Incarnation: self}}
	if _, err := first.Raise(t.Context(), again); !errors.Is(err, postgres.ErrUnavailable) {
		t.Errorf("raise without the lock: %v", err)
	}
	var shown bytes.Buffer
	set.WritePrometheus(&shown)
	if !strings.Contains(shown.String(), "quern_store_open 0\n") {
		t.Errorf("without the lock the store counts as open:\n%s", &shown)
	}
	if err := next.Close(t.Context()); err != nil {
		t.Error(err)
	}
	eventually(t, func() bool {
		raised, err := first.Raise(t.Context(), again)
		if err == nil && raised[0].OK {
			t.Error("raised what the other one has")
		}
		return err == nil
	})
}

// TestSuccessionThatIsCutOff loses the reply to the statement that records the new owner. The
// previous owner, which did not shut down cleanly, must still get the full takeover delay to
// notice that it has lost the lock.
func TestSuccessionThatIsCutOff(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	var armed atomic.Bool
	url := startRelay(t, server, func(said []answer) ([]answer, bool) {
		owned := func(a answer) bool { return a.completes("UPDATE 1") }
		if slices.ContainsFunc(said, owned) && armed.CompareAndSwap(true, false) {
			return nil, true
		}
		return said, false
	})
	lost := make(chan time.Time, 1)
	s := open(t, postgres.Options{URL: url, Lone: true, Patience: time.Minute, OnLost: func(error) { lost <- time.Now() }})
	defer func() { _ = s.Close(context.WithoutCancel(t.Context())) }()
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	armed.Store(true)
	admin(t, server, `UPDATE quern.meta SET owner = 'another'`,
		`SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'`)
	at := <-lost
	raise(t, s, storage.Raise{Shard: 1, From: 1, Epoch: 2})
	if took := time.Since(at); took < postgres.TakeoverDelay || armed.Load() {
		t.Errorf("serves %v after another one, want at least %v", took, postgres.TakeoverDelay)
	}
}

// TestLockLostWithoutAWord interrupts the network, so that the server never learns that the store
// has abandoned its sessions. The owner must terminate its own session that holds the lock.
// TestLockLostToAnother checks that the owner does not terminate another node's session.
func TestLockLostWithoutAWord(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	url, path := pathTo(t, server, time.Hour)
	lost := make(chan error, 1)
	log, waited := delays()
	options := postgres.Abrupt(postgres.Hasty(postgres.Options{URL: url + "&" + schema(), Lone: true, Logger: log, OnLost: func(err error) { lost <- err }}))
	options.Patience = time.Minute
	s := open(t, options)
	t.Cleanup(func() { _ = s.Close(context.WithoutCancel(t.Context())) }) // by then, the path is no longer silent
	raise(t, s, storage.Raise{Shard: 1, Epoch: 1})
	for epoch := uint64(2); epoch < 4; epoch++ {
		path.lose()
		if err := <-lost; !errors.Is(err, postgres.ErrUnavailable) {
			t.Errorf("lost: %v", err)
		}
		raise(t, s, storage.Raise{Shard: 1, From: epoch - 1, Epoch: epoch})
	}
	if waited() {
		t.Error("the owner waited for a previous owner, although no other node had the lock")
	}
}
