package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

const (
	// A transaction of a move writes or deletes at most copyRecords records, or about pageBytes.
	copyRecords = 2048
	// A move copies the changed keys in at most catchUpPasses passes before it pauses the shard's
	// commits. It stops earlier after a pass of at most fewKeys keys.
	catchUpPasses = 8
	fewKeys       = 256
	// pauseLimit is how long a move may pause the shard's commits before it gives up. So that a slow
	// server cannot prevent a move forever, the limit doubles after every setbacksPerDoubling such
	// tries, at most maxDoublings times.
	pauseLimit          = 300 * time.Millisecond
	setbacksPerDoubling = 3
	maxDoublings        = 4
)

var (
	// errOvertaken means that a move was abandoned because the shard's epoch, home or plan has changed.
	errOvertaken  = errors.New("postgres: the shard's owner, home or plan has changed")
	errPausedLong = errors.New("postgres: the move held the shard's commits for too long")
)

// A mover moves this process's shards to their planned homes, one at a time, and deletes their
// obsolete copies. Only the owner can move a shard, because only the owner knows which keys change.
type mover struct {
	spread *Spread
	// setbacks counts, for each shard, the consecutive moves that exceeded the limit for pausing commits.
	setbacks []int
}

// visitAll visits every shard once.
func (m *mover) visitAll(ctx context.Context) {
	s, worked := m.spread, false
	for shard := uint32(0); shard < s.info.Shards && ctx.Err() == nil; shard++ {
		epoch, w, home := s.claims[shard].progress().epoch, s.view.Load(), s.home(shard)
		if epoch == 0 || home.problem() != nil {
			continue
		}
		for _, v := range w.servers {
			planned := v.name == w.list.Homes[shard]
			if v == home || (!planned && !v.hasCopy(shard)) || v.problem() != nil {
				continue
			}
			worked = true
			m.run(ctx, &move{spread: s, shard: shard, epoch: epoch, source: home, target: v}, planned)
			if s.home(shard) != home {
				break
			}
		}
	}
	if worked {
		s.survey(ctx, slices.DeleteFunc(slices.Clone(s.view.Load().servers), func(v *server) bool { return v.problem() != nil }))
	}
}

// run moves a shard if the target is its planned home, and otherwise deletes the target's copy.
func (m *mover) run(ctx context.Context, mv *move, planned bool) {
	var err error
	if planned {
		err = mv.run(ctx, pauseLimit<<min(m.setbacks[mv.shard]/setbacksPerDoubling, maxDoublings))
	} else {
		err = mv.sweep(ctx)
	}
	log := mv.target.log.With(slog.Any("shard", mv.shard), slog.String("from", mv.source.name))
	switch {
	case errors.Is(err, errPausedLong):
		m.setbacks[mv.shard]++
		fallthrough
	case err != nil && ctx.Err() == nil && !errors.Is(err, errOvertaken):
		log.WarnContext(ctx, "moving a shard to another PostgreSQL server failed; it will be retried", slog.Any("err", err))
	case err == nil && planned:
		m.setbacks[mv.shard] = 0
		log.InfoContext(ctx, "moved a shard to another PostgreSQL server", slog.Duration("held", mv.paused))
	}
	wake.After(mv.paused, ctx.Done()) // the source's other shards have waited too, and now catch up
}

// A move copies a shard from its home to another server, and makes that server the home.
type move struct {
	spread         *Spread
	shard          uint32
	epoch          uint64
	source, target *server
	// generation identifies this try. Starting another try fences this one on both servers.
	generation int64
	paused     time.Duration // how long the shard's commits were paused
}

// run makes the move, and pauses the shard's commits for at most the given time.
func (m *move) run(ctx context.Context, limit time.Duration) error {
	s, p := m.spread, &m.spread.places[m.shard]
	if !p.settledIn(m.epoch) {
		return errOvertaken
	}
	if err := m.begin(ctx); err != nil {
		return err
	}
	if err := m.target.call(ctx, func(ctx context.Context, store *Store) error { return store.expectShard(ctx) }); err != nil {
		return err
	}
	p.takeChanged()
	defer p.stopCollecting()
	if err := m.copyAll(ctx); err != nil {
		return err
	}
	if err := s.stage("copied"); err != nil {
		return err
	}
	for range catchUpPasses {
		keys := p.takeChanged()
		if err := m.copyKeys(ctx, keys); err != nil {
			return err
		}
		if len(keys) <= fewKeys {
			break
		}
	}
	if err := s.stage("caught up"); err != nil {
		return err
	}
	if err := m.switchOver(ctx, limit); err != nil {
		return err
	}
	if err := s.stage("arrived"); err != nil {
		return err
	}
	return m.discard(ctx, m.source, m.generation+1)
}

// sweep deletes the target's copy of the shard instead of moving the shard.
func (m *move) sweep(ctx context.Context) error {
	if err := m.begin(ctx); err != nil {
		return err
	}
	return m.discard(ctx, m.target, m.generation)
}

// begin starts a new generation on the source, records it on the target, and empties the target.
func (m *move) begin(ctx context.Context) error {
	const start = `UPDATE $homes SET generation = generation + 1 WHERE shard = $1 AND home = $2
	AND EXISTS (SELECT FROM $shards WHERE shard = $1 AND epoch = $3) RETURNING generation`
	err := m.source.inTransaction(ctx, func(ctx context.Context, store *Store, tx pgx.Tx) error {
		return required(tx.QueryRow(ctx, store.expand(start), m.shard, m.source.name, int64(m.epoch)), &m.generation)
	})
	if errors.Is(err, errOvertaken) {
		return m.explainRefusal(ctx)
	}
	if err != nil {
		return err
	}
	if err := m.spread.stage("begun"); err != nil {
		return err
	}
	const claim = `UPDATE $homes SET generation = $2, home = $3, copy = true, epoch = $4
	WHERE shard = $1 AND generation <= $2 AND home <> $5 RETURNING shard`
	err = m.target.inTransaction(ctx, func(ctx context.Context, store *Store, tx pgx.Tx) error {
		return required(tx.QueryRow(ctx, store.expand(claim), m.shard, m.generation, m.source.name, int64(m.epoch), m.target.name), nil)
	})
	if err != nil {
		return err
	}
	return m.empty(ctx, m.target, m.generation)
}

// explainRefusal finds out why the source did not start a generation. Either this process is wrong about
// the home, or the shard has another owner.
func (m *move) explainRefusal(ctx context.Context) error {
	var stored int64
	err := m.spread.follow(ctx, m.shard, func(ctx context.Context, store *Store) error {
		return store.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			err := conn.QueryRow(ctx, store.expand(`SELECT epoch FROM $shards WHERE shard = $1`), m.shard).Scan(&stored)
			if errors.Is(err, pgx.ErrNoRows) {
				return store.noRow(m.shard)
			}
			return err
		})
	})
	if err != nil {
		return err
	}
	if uint64(stored) != m.epoch {
		m.spread.claims[m.shard].replace(m.epoch, progress{})
	}
	return errOvertaken
}

// required scans a row, and returns errOvertaken if there is none.
func required(row pgx.Row, into ...any) error {
	err := row.Scan(into...)
	if errors.Is(err, pgx.ErrNoRows) {
		return errOvertaken
	}
	return err
}

// change runs f in a transaction on a server that is not the shard's home, unless the server has seen a
// later generation.
func (m *move) change(ctx context.Context, v *server, generation int64, f func(ctx context.Context, store *Store, tx pgx.Tx) error) error {
	const lock = `SELECT shard FROM $homes WHERE shard = $1 AND generation = $2 AND home <> $3 FOR UPDATE`
	return v.inTransaction(ctx, func(ctx context.Context, store *Store, tx pgx.Tx) error {
		if err := required(tx.QueryRow(ctx, store.expand(lock), m.shard, generation, v.name), nil); err != nil {
			return err
		}
		return f(ctx, store, tx)
	})
}

// empty deletes the shard's records from a server that is not its home.
func (m *move) empty(ctx context.Context, v *server, generation int64) error {
	const statement = `WITH page AS (SELECT key FROM $states WHERE shard = $1 AND key >= $2 ORDER BY key LIMIT $3),
	last AS (SELECT key FROM page ORDER BY key DESC LIMIT 1),
	gone AS (DELETE FROM $states WHERE shard = $1 AND key >= $2 AND key <= (SELECT key FROM last))
SELECT count(*), (SELECT key FROM last) FROM page`
	for from, deleted := []byte{}, copyRecords; deleted == copyRecords; {
		var last []byte
		err := m.change(ctx, v, generation, func(ctx context.Context, store *Store, tx pgx.Tx) error {
			return tx.QueryRow(ctx, store.expand(statement), m.shard, from, copyRecords).Scan(&deleted, &last)
		})
		if err != nil {
			return err
		}
		from = last
	}
	return nil
}

// discard is like empty, and also records that the server has no copy.
func (m *move) discard(ctx context.Context, v *server, generation int64) error {
	if err := m.empty(ctx, v, generation); err != nil {
		return err
	}
	return m.change(ctx, v, generation, func(ctx context.Context, store *Store, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, store.expand(`UPDATE $homes SET copy = false WHERE shard = $1`), m.shard)
		return err
	})
}

// write applies changes to the target's copy.
func (m *move) write(ctx context.Context, changes item) error {
	if len(changes.sets)+len(changes.removes) == 0 {
		return nil
	}
	changes.batch = &storage.Batch{Shard: m.shard}
	return m.change(ctx, m.target, m.generation, func(ctx context.Context, store *Store, tx pgx.Tx) error {
		var b pgx.Batch
		store.queueSets(&b, []*item{&changes})
		store.queueRemoves(&b, []*item{&changes})
		return tx.SendBatch(ctx, &b).Close()
	})
}

// read runs f on the source.
func (m *move) read(ctx context.Context, f func(ctx context.Context, store *Store) error) error {
	err := m.source.call(ctx, f)
	if isRowError(err) {
		return errOvertaken
	}
	return err
}

// copyAll copies all records. Store.Scan and Store.Read do not reuse their slices, so a move can keep them.
func (m *move) copyAll(ctx context.Context) error {
	var page item
	var size int
	var failed error
	err := m.read(ctx, func(reading context.Context, store *Store) error {
		return store.Scan(reading, m.shard, nil, nil, func(key, value []byte) bool {
			page.sets = append(page.sets, &storage.Record{Key: key, Value: value})
			size += len(key) + len(value)
			if len(page.sets) == copyRecords || size >= pageBytes {
				failed, page, size = m.write(ctx, page), item{}, 0
			}
			return failed == nil
		})
	})
	if err := errors.Join(err, failed); err != nil {
		return err
	}
	return m.write(ctx, page)
}

// copyKeys copies the current records of the given keys, and deletes the keys that have no record.
func (m *move) copyKeys(ctx context.Context, all [][]byte) error {
	for keys := range slices.Chunk(all, maxBatchRecords) {
		var changes item
		exists := make([]bool, len(keys))
		err := m.read(ctx, func(ctx context.Context, store *Store) error {
			return store.Read(ctx, m.shard, keys, func(i int, value []byte) {
				exists[i], changes.sets = true, append(changes.sets, &storage.Record{Key: keys[i], Value: value})
			})
		})
		if err != nil {
			return err
		}
		for i, key := range keys {
			if !exists[i] {
				changes.removes = append(changes.removes, &storage.Record{Key: key})
			}
		}
		if err := m.write(ctx, changes); err != nil {
			return err
		}
	}
	return nil
}

// switchOver pauses the shard's commits, copies the last changes, and changes the home. If it fails, the
// home is either the source or the target, and the next call that needs the shard finds out which.
func (m *move) switchOver(ctx context.Context, limit time.Duration) (err error) {
	p := &m.spread.places[m.shard]
	p.gate.Lock()
	defer p.gate.Unlock()
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errPausedLong)
	defer cancel()
	defer func(began time.Time) {
		m.paused = time.Since(began)
		if err != nil && errors.Is(context.Cause(ctx), errPausedLong) {
			err = fmt.Errorf("%w: limit %v", errPausedLong, limit)
		}
	}(time.Now())
	if !p.settledIn(m.epoch) {
		return errOvertaken
	}
	if err := m.copyKeys(ctx, p.takeChanged()); err != nil {
		return err
	}
	// The shard takes its time along, but not its rows in the table of commits.
	c := &m.spread.claims[m.shard]
	c.replace(m.epoch, progress{epoch: m.epoch, time: c.progress().time})
	left, err := m.leave(ctx)
	if err != nil {
		return err
	}
	if err := m.spread.stage("left"); err != nil {
		return err
	}
	defer p.learn(left.Generation, m.target)
	return m.target.call(ctx, func(ctx context.Context, store *Store) error { return store.arrive(ctx, []homeRow{left}) })
}

// leave decides the move. In one transaction on the source, it deletes the shard's row and records the
// next home. It fails if the source has a newer list, in which the target may be draining.
func (m *move) leave(ctx context.Context) (left homeRow, err error) {
	const statement = `WITH gone AS (DELETE FROM $shards s WHERE shard = $1 AND epoch = $2 RETURNING epoch, ` + unmarked + ` AS incarnation, %s AS time)
UPDATE $homes h SET generation = generation + 1, home = $4, copy = true, epoch = gone.epoch, incarnation = gone.incarnation, time = gone.time
	FROM gone WHERE shard = $1 AND generation = $3 AND EXISTS (SELECT FROM $list WHERE version <= $5 FOR SHARE)
	RETURNING h.incarnation, h.time`
	l := m.spread.view.Load().list
	if l.entry(m.target.name).State != active {
		return left, errOvertaken
	}
	left = homeRow{Shard: m.shard, Generation: m.generation + 1, Home: m.target.name, Epoch: int64(m.epoch)}
	err = m.source.inTransaction(ctx, func(ctx context.Context, store *Store, tx pgx.Tx) error {
		store.hot[m.shard].setMarked(m.epoch, false) // the mark is deleted with the row
		query := store.expand(fmt.Sprintf(statement, store.shardTime()))
		return required(tx.QueryRow(ctx, query, m.shard, left.Epoch, m.generation, left.Home, l.Version), &left.Incarnation, &left.Time)
	})
	return left, err
}
