package postgres

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/storage"
)

// TakeoverDelay is how long a single node waits after an owner that did not shut down cleanly.
const TakeoverDelay = takeoverDelay

// RowLock is the lock that a commit takes.
const RowLock = rowLock

// WithRowLock returns o with a different lock on the shards' rows, and with a function that is
// called when a commit has locked those rows.
func WithRowLock(o Options, lock string, locked func()) Options {
	o.hooks.rowLock, o.hooks.locked = lock, locked
	return o
}

// WithSent returns o with a function that a commit calls after sending its statements and before
// reading the replies.
func WithSent(o Options, sent func()) Options {
	o.hooks.sent = sent
	return o
}

// WithReading returns o with a function that is called before each read round trip, with the
// number of callers that share the round trip.
func WithReading(o Options, reading func(callers int)) Options {
	o.hooks.reading = reading
	return o
}

// Waiting returns the number of callers that are waiting for a read round trip.
func Waiting(s *Store) int {
	s.lookups.mu.Lock()
	defer s.lookups.mu.Unlock()
	return len(s.lookups.waiting)
}

// ReviewKeyIndex does what a review does about the index by key, without the delay after a failure, and waits for the end of a build.
// The store must have been opened with [Unwatched].
func ReviewKeyIndex(ctx context.Context, s *Store) error {
	s.keyIndex.mu.Lock()
	s.keyIndex.nextBuild = time.Time{}
	s.keyIndex.mu.Unlock()
	_, err := s.review(ctx, false)
	s.tendKeyIndex(ctx)
	s.keyIndex.builder.Wait()
	return err
}

// ForgetMissingIndex makes the next merge look for the index by key.
func ForgetMissingIndex(s *Store) {
	s.keyIndex.mu.Lock()
	defer s.keyIndex.mu.Unlock()
	s.keyIndex.missingAt = time.Time{}
}

// Unwatched returns options with which a store does not review its server by itself.
func Unwatched(o Options) Options {
	o.hooks.reviewEvery = time.Hour
	return o
}

// KeyIndexStatement returns the statement that builds the index by key in the default schema.
func KeyIndexStatement() string {
	return (&Store{schema: defaultSchema}).expand(createKeyIndex("INDEX CONCURRENTLY", "states"))
}

// Warm makes a store have at least n connections.
func Warm(ctx context.Context, s *Store, n int32) { s.warm(ctx, s.pool.current.Load(), n, 0) }

// CheckFacts runs the checks that every new connection must pass.
func CheckFacts(version int, standby bool, fsync, synchronous string) error {
	return facts{version: version, standby: standby, fsync: fsync, synchronous: synchronous}.check()
}

// Hasty returns o with short timeouts for tests.
func Hasty(o Options) Options {
	o.Patience = 500 * time.Millisecond
	o.LockTimeout = 300 * time.Millisecond
	o.LockWait = 300 * time.Millisecond
	return o
}

// Setting returns the value of a setting in one of the store's sessions.
func Setting(ctx context.Context, s *Store, name string) (value string, err error) {
	err = s.pool.current.Load().QueryRow(ctx, `SELECT current_setting($1)`, name).Scan(&value)
	return value, err
}

// Still returns o for a Spread that moves shards only when Move or Settle is called, and that checks an
// only server only when it is used. If step is not nil, it is called between the steps of a move and of
// Add, and its error ends them as a crash would.
func Still(o Options, stage func(name string) error) Options {
	o.hooks.still, o.hooks.stage = true, stage
	return o
}

// WithDistant returns o for a store whose cuts need more time to reach the named server than the others.
func WithDistant(o Options, name string) Options {
	o.hooks.cutLag = func(server string) {
		if server == name {
			time.Sleep(20 * time.Millisecond)
		}
	}
	return o
}

// Lenient returns o for a Spread that does not mistake a server on a busy machine for one that is down.
func Lenient(o Options) Options {
	o.hooks.probeTimeout = cmp.Or(o.hooks.probeTimeout, time.Minute)
	return o
}

// Impatient returns o for a Spread that notices a silent server within a second, in spite of Lenient.
func Impatient(o Options) Options {
	o.hooks.probeTimeout = time.Second
	return o
}

// Watchful returns o for a store that reviews its only server, and beats, ten times a second.
func Watchful(o Options) Options {
	o.hooks.reviewEvery = 100 * time.Millisecond
	return o
}

// Abrupt returns o for a store that waits only briefly for the server to end a closed session.
func Abrupt(o Options) Options {
	o.hooks.endTimeout = 100 * time.Millisecond
	return o
}

// Occupy calls f while all connections for calls to the named server are in use.
func Occupy(ctx context.Context, s *Spread, name string, f func()) error {
	pool := &s.view.Load().named(name).store.Load().pool
	for range pool.Config().MaxConns {
		conn, err := pool.Acquire(ctx)
		if err != nil {
			return err
		}
		defer conn.Release()
	}
	f()
	return nil
}

// Move moves a shard to the named server, whatever the plan says.
func Move(ctx context.Context, s *Spread, shard uint32, to string) error {
	m := &move{spread: s, shard: shard, epoch: s.claims[shard].progress().epoch, source: s.home(shard), target: s.view.Load().named(to)}
	if m.source == m.target {
		return ErrOvertaken
	}
	return m.run(ctx, time.Minute)
}

// ErrOvertaken means that a move was abandoned.
var ErrOvertaken = errOvertaken

// Settle lets the mover visit every shard once.
func Settle(ctx context.Context, s *Spread) {
	s.survey(ctx, s.view.Load().servers)
	m := mover{spread: s, setbacks: slices.Repeat([]int{setbacksPerDoubling * maxDoublings}, int(s.info.Shards))}
	m.visitAll(ctx)
}

// Home returns the name of the server on which s looks for a shard.
func Home(s *Spread, shard uint32) string { return s.home(shard).name }

// RememberLaterTimeline changes the verdict that s formed while it opened, as if the server had been on a
// later timeline then.
func RememberLaterTimeline(s *Spread) {
	h := &s.view.Load().servers[0].store.Load().history
	t := *h.verdict.Load()
	t.timeline += "0" // timelines are compared as text
	h.verdict.Store(&t)
}

// NoteUnclear tells s that a commit had the verdict Unclear.
func NoteUnclear(s *Spread, b storage.Batch) { s.places[b.Shard].committed(&b, storage.Unclear) }

// Confirming returns o for a member that has the leases for which owns returns true, and that waits the given
// time for the other owners after a switchover.
func Confirming(o Options, owns func(shard uint32) bool, timeout time.Duration) Options {
	o.Owns, o.hooks.confirmTimeout = owns, timeout
	return o
}

// Advisory returns the key of one of the store's advisory locks.
func Advisory(s *Spread, name string) int64 {
	return s.view.Load().servers[0].store.Load().advisory(name)
}

// Conns returns the number of connections for calls to the named server, and whether their pool is lean.
func Conns(s *Spread, name string) (n int32, lean bool) {
	pool := s.view.Load().named(name).store.Load().pool.current.Load()
	return pool.Stat().TotalConns(), pool.Config().MinConns == 0
}

// Admitted returns the number of idle connections to an only server that calls can use at once.
func Admitted(ctx context.Context, s *Spread) (n int) {
	store := s.view.Load().servers[0].store.Load()
	conns := store.pool.current.Load().AcquireAllIdle(ctx)
	for _, conn := range slices.Backward(conns) { // keeps the order in which calls get them
		if store.admitted(conn.Conn()) {
			n++
		}
		conn.Release()
	}
	return n
}

// Reconnect closes the connections to an only server, as their age does.
func Reconnect(s *Spread) { s.view.Load().servers[0].store.Load().reconnect() }

// LastTime returns a shard's time at the last raise or commit that s has made.
func LastTime(s storage.Store, shard uint32) int64 {
	switch s := s.(type) {
	case *Store:
		return s.claims[shard].progress().time
	case *Spread:
		return s.claims[shard].progress().time
	default:
		return 0
	}
}

// SendWithGrace sends the reads of a snapshot.
var SendWithGrace = sendWithGrace
