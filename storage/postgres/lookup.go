package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

const (
	// maxReaders limits the number of read round trips in flight. Reads that arrive in the
	// meantime are batched into the next round trip. A node that takes over many shards reads
	// hundreds of keys at the same time, and the overhead of a round trip costs the server more
	// than looking up the keys.
	maxReaders = 2
	// A round trip that takes longer than slowTrip stops counting against maxReaders, so that
	// other round trips can overtake the slow one. At most maxSlowReaders round trips are exempt
	// in this way.
	slowTrip       = 100 * time.Millisecond
	maxSlowReaders = 6
	// maxBatchRecords limits the number of records that the lookups of one round trip may request.
	maxBatchRecords = 1024
	// sharedTimeout limits a round trip that several lookups share, because one slow lookup must
	// not delay the other lookups.
	sharedTimeout = time.Second
)

// errSlow means that a shared round trip timed out.
var errSlow = errors.New("postgres: batched reads timed out")

// lookup is one caller's read: the values of some keys of a shard, one page of its records, or a survey.
// The reader goroutine fills in the result and then closes the channel done, even if the caller
// has stopped waiting.
type lookup struct {
	shard uint32
	keys  [][]byte
	// If limit is not 0, the lookup requests the first records of span, at most limit of them.
	span  span
	limit int
	// If survey is not nil, the fields above are unused.
	survey *survey

	values   []indexed
	page     []record
	timeline string // on which the result was read
	err      error
	done     chan struct{}

	// abandoned is set if the caller has stopped waiting. The flag named "alone" is set if the
	// lookup must not share a round trip. Both flags are guarded by lookups.mu.
	abandoned, alone bool
}

// records returns the maximum number of records that l can return.
func (l *lookup) records() int { return len(l.keys) + l.limit }

// indexed is a value and the index of its key.
type indexed struct {
	i     int
	value []byte
}

type record struct{ key, value []byte }

// lookups is the queue of all callers' lookups.
type lookups struct {
	mu      sync.Mutex
	waiting []*lookup
	running int // reader goroutines, not counting those in a slow round trip
	slow    int // reader goroutines in a slow round trip
	ended   bool
	readers sync.WaitGroup
}

// lookup queues l and waits for its result.
func (s *Store) lookup(ctx context.Context, l *lookup) error {
	if taken := s.snapshotOf(ctx); taken != nil {
		return taken.lookup(ctx, l)
	}
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.working.done()
	if !s.ask(l) {
		return ErrClosed
	}
	select {
	case <-l.done:
		if l.err != nil || !storage.WantsSettled(ctx) {
			return l.err
		}
		return s.settle(ctx, l.timeline)
	case <-ctx.Done():
		s.lookups.mu.Lock()
		l.abandoned = true
		s.lookups.mu.Unlock()
		return fmt.Errorf("postgres: read: %w", context.Cause(ctx))
	}
}

// ask queues a lookup for the reader goroutines. It returns false if the readers have been shut
// down.
func (s *Store) ask(l *lookup) bool {
	l.done = make(chan struct{})
	all := &s.lookups
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.ended {
		return false
	}
	all.waiting = append(all.waiting, l)
	if all.running < maxReaders {
		all.running++
		all.readers.Go(s.runLookups)
	}
	return true
}

// end rejects new lookups and waits for all reader goroutines to exit.
func (l *lookups) end() {
	l.mu.Lock()
	l.ended = true
	l.mu.Unlock()
	l.readers.Wait()
}

// take returns the next batch of waiting lookups. If take returns nil, the calling reader is no
// longer counted as running and must exit.
func (l *lookups) take() []*lookup {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting = slices.DeleteFunc(l.waiting, isAbandoned)
	if len(l.waiting) == 0 || l.running > maxReaders {
		l.running--
		return nil
	}
	n := 1
	for records := l.waiting[0].records(); n < len(l.waiting) && !l.waiting[0].alone; n++ {
		records += l.waiting[n].records()
		if records > maxBatchRecords || l.waiting[n].alone {
			break
		}
	}
	group := slices.Clone(l.waiting[:n])
	l.waiting = slices.Delete(l.waiting, 0, n)
	return group
}

// isAbandoned reports whether the caller has stopped waiting for l. lookups.mu must be held.
func isAbandoned(l *lookup) bool { return l.abandoned }

// split requeues the lookups of a batch, each for its own round trip.
func (l *lookups) split(group []*lookup) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, one := range group {
		one.alone = true
	}
	l.waiting = append(group, l.waiting...)
}

// runLookups executes lookups until none are waiting.
func (s *Store) runLookups() {
	for group := s.lookups.take(); group != nil; group = s.lookups.take() {
		s.runBatch(group)
	}
}

// runBatch executes a batch of lookups and fills in their results. If the batch is rejected or
// times out, each lookup is retried alone.
func (s *Store) runBatch(group []*lookup) {
	if s.options.hooks.reading != nil {
		s.options.hooks.reading(len(group))
	}
	err := s.trip(group)
	if len(group) > 1 && (errors.Is(err, errSlow) || (sqlState(err) != "" && s.settled(err))) {
		s.lookups.split(group)
		return
	}
	for _, l := range group {
		if err != nil {
			l.err = err
		}
		close(l.done)
	}
}

// trip makes one round trip. A slow round trip stops counting against maxReaders, so that other
// readers can start.
func (s *Store) trip(group []*lookup) error {
	var over, slow bool
	all := &s.lookups
	timer := time.AfterFunc(slowTrip, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if over || all.ended || all.slow == maxSlowReaders {
			return
		}
		slow = true
		all.slow++
		all.running--
		if len(all.waiting) > 0 && all.running < maxReaders {
			all.running++
			all.readers.Go(s.runLookups)
		}
	})
	err := s.persist(s.quit, s.checked(func(ctx context.Context, conn *pgx.Conn) error {
		if len(group) == 1 {
			return s.fetch(ctx, conn, group)
		}
		shared, cancel := context.WithTimeoutCause(ctx, min(sharedTimeout, s.options.Timeout/4), errSlow)
		defer cancel()
		err := s.fetch(shared, conn, group)
		if err != nil && errors.Is(context.Cause(shared), errSlow) {
			return errSlow
		}
		return err
	}))
	timer.Stop()
	all.mu.Lock()
	defer all.mu.Unlock()
	if over = true; slow {
		all.slow--
		all.running++
	}
	return err
}

// fetch runs all lookups in one round trip. It reads the shards' rows last, to verify that the
// server has not lost commits; see Store.checkClaim.
func (s *Store) fetch(ctx context.Context, conn *pgx.Conn, group []*lookup) error {
	var b pgx.Batch
	// If shards can move, a row proves that the shard's records are complete only in the same
	// snapshot.
	snapshot := s.server.Load() != nil
	if snapshot {
		defer s.rollback(ctx, conn)
		s.queueBegin(&b)
	}
	s.queueKeys(&b, group)
	shards := make([]int32, 0, len(group))
	for _, l := range group {
		if l.survey != nil {
			s.queueSurvey(&b, l)
			shards = append(shards, slices.Compact(slices.Clone(l.survey.shards))...)
			continue
		}
		shards = append(shards, int32(l.shard))
		if l.limit > 0 {
			s.queuePage(&b, l)
		}
	}
	epochs := make(map[uint32]uint64, len(group))
	queueEpochs(&b, s.sql.epochs, shards, epochs)
	if snapshot {
		b.Queue("commit")
	}
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return err
	}
	timeline := timelineOf(conn)
	verdict := func(shard uint32) error {
		if epoch, found := epochs[shard]; found {
			return s.checkClaim(shard, epoch, 0, timeline)
		}
		return s.noRow(shard)
	}
	for _, l := range group {
		l.timeline = timeline
		if l.survey == nil {
			l.err = verdict(l.shard)
			continue
		}
		for shard := range l.survey.errs {
			l.survey.errs[shard] = verdict(shard)
		}
	}
	return nil
}

// queueEpochs adds a query that selects shards and their epochs, and stores its rows in epochs.
func queueEpochs(b *pgx.Batch, query string, shards []int32, epochs map[uint32]uint64) {
	b.Queue(query, shards).Query(func(rows pgx.Rows) error {
		var shard int32
		var epoch int64
		_, err := pgx.ForEachRow(rows, []any{&shard, &epoch}, func() error {
			epochs[uint32(shard)] = uint64(epoch)
			return nil
		})
		return err
	})
}

// queueKeys adds one query for the keys of all lookups.
func (s *Store) queueKeys(b *pgx.Batch, group []*lookup) {
	type keyRef struct {
		lookup *lookup
		i      int
	}
	var refs []keyRef // indexed by the key's ordinal minus 1
	var shards []int32
	var keys [][]byte
	for _, l := range group {
		l.values = nil // discard the results of a failed try
		for i, key := range l.keys {
			refs, shards, keys = append(refs, keyRef{l, i}), append(shards, int32(l.shard)), append(keys, notNil(key))
		}
	}
	if len(keys) == 0 {
		return
	}
	b.Queue(s.sql.read, shards, keys).Query(func(rows pgx.Rows) error {
		var ordinal int64
		var value []byte
		_, err := pgx.ForEachRow(rows, []any{&ordinal, &value}, func() error {
			p := refs[ordinal-1]
			p.lookup.values = append(p.lookup.values, indexed{p.i, value})
			value = nil
			return nil
		})
		return err
	})
}

func (s *Store) queuePage(b *pgx.Batch, l *lookup) {
	queries := s.sql.ascending
	if l.span.backward {
		queries = s.sql.descending
	}
	query, args := queries.toEnd, []any{int32(l.shard), l.span.from, l.limit}
	if len(l.span.to) > 0 {
		query, args = queries.bounded, append(args, l.span.to)
	}
	l.page = nil // discard the results of a failed try
	b.Queue(query, args...).Query(func(rows pgx.Rows) error {
		var r record
		_, err := pgx.ForEachRow(rows, []any{&r.key, &r.value}, func() error {
			l.page = append(l.page, r)
			r = record{}
			return nil
		})
		return err
	})
}
