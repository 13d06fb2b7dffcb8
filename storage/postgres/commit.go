package postgres

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/storage"
)

// statementBytes is the approximate limit on the data that one statement writes.
const statementBytes = 8 << 20

// item is a batch that is being committed.
type item struct {
	batch   *storage.Batch
	verdict *storage.Verdict
	// sets and removes are the batch's records, sorted by key and without duplicate keys.
	sets, removes []*storage.Record
	id            int64 // see progress.id
	settled       bool
}

func (it *item) settle(status storage.Status, err error) {
	*it.verdict, it.settled = storage.Verdict{Status: status, Err: err}, true
}

// Commit writes the batches in one transaction, or in a few concurrent ones if they have many
// records. A transaction locks the rows of its shards before checking the epochs, and holds the
// locks until it ends. Commit skips a batch if the batch is fenced, or if another transaction keeps
// the row of the batch's shard locked for longer than Options.LockTimeout.
//
// If the server rejects a record, Commit splits the batches into separate transactions until the
// offending batch is alone; that batch is Refused with ErrRecord. If the server is unreachable,
// Commit retries for Options.Patience and then returns Refused with ErrUnavailable for all
// batches. A batch is Unclear if the COMMIT for that batch was sent but not confirmed.
//
// The batches of a joint are always in the same transaction, and are skipped together.
func (s *Store) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(batches))
	items := make([]*item, 0, len(batches))
	for i := range batches {
		it := &item{batch: &batches[i], verdict: &verdicts[i]}
		s.prepare(it)
		items = append(items, it)
	}
	items = writable(items)
	slices.SortStableFunc(items, func(a, b *item) int { return int(a.batch.Shard) - int(b.batch.Shard) })
	for len(items) > 0 {
		var now, later []*item
		for _, it := range items {
			if len(now) > 0 && now[len(now)-1].batch.Shard == it.batch.Shard {
				later = append(later, it) // a second batch for a shard needs another transaction
				continue
			}
			now = append(now, it)
		}
		refuseDivided(now, later)
		s.commitInParts(ctx, writable(now), s.parts(now))
		items = writable(later)
	}
	return verdicts
}

// prepare sorts a batch's records, or sets the batch's verdict if the batch is invalid.
func (s *Store) prepare(it *item) {
	if err := s.check(it.batch.Shard); err != nil {
		it.settle(storage.Refused, err)
		return
	}
	if it.batch.Epoch == 0 {
		it.settle(storage.Fenced, fmt.Errorf("%w: shard %d, batch epoch 0", ErrFenced, it.batch.Shard))
		return
	}
	records := make([]*storage.Record, len(it.batch.Records))
	for i := range records {
		r := &it.batch.Records[i]
		records[i] = r
		if len(r.Key) > maxKey || (!r.Delete && len(r.Value) > s.options.MaxValueBytes) {
			it.settle(storage.Refused, fmt.Errorf("%w: %s: limits are %d bytes for a key and %d bytes for a value", ErrRecord, describe(it.batch.Shard, r), maxKey, s.options.MaxValueBytes))
			return
		}
	}
	slices.SortStableFunc(records, func(a, b *storage.Record) int { return bytes.Compare(a.Key, b.Key) })
	for i, r := range records {
		switch {
		case i+1 < len(records) && bytes.Equal(r.Key, records[i+1].Key): // a later record for the same key wins
		case r.Delete:
			it.removes = append(it.removes, r)
		default:
			it.sets = append(it.sets, r)
		}
	}
}

func describe(shard uint32, r *storage.Record) string {
	const shown = 64
	return fmt.Sprintf("shard %d, key %q of %d bytes, value of %d bytes", shard, r.Key[:min(shown, len(r.Key))], len(r.Key), len(r.Value))
}

// A transaction uses only one of the server's processors, so a large commit is divided.
const (
	maxParts = 4
	// partRecords is the number of records that cost much more than a transaction's round trips and sync.
	partRecords = 256
)

// parts returns the number of concurrent transactions that some items are worth. It counts only idle connections,
// because the server may have no room for more.
func (s *Store) parts(items []*item) int {
	records := 0
	for _, it := range items {
		records += len(it.sets) + len(it.removes)
	}
	worth := records / partRecords
	if parallel.Randomized() {
		worth = len(items)
	}
	if worth < 2 || !parallel.Enabled() {
		return 1
	}
	idle := int(s.pool.current.Load().Stat().IdleConns())
	return min(worth, idle, maxParts)
}

// commitInParts is like commit, but uses up to n concurrent transactions. They lock different rows.
func (s *Store) commitInParts(ctx context.Context, items []*item, n int) {
	if n < 2 {
		s.commit(ctx, items)
		return
	}
	first, second := halve(items)
	if len(second) > 0 {
		parallel.Took(parallel.DividedCommit)
	}
	var other sync.WaitGroup
	other.Go(func() { s.commitInParts(ctx, second, n/2) })
	s.commitInParts(ctx, first, n/2)
	other.Wait()
}

// commit commits items and sets their verdicts. The items must belong to distinct shards and be
// sorted by shard.
func (s *Store) commit(ctx context.Context, items []*item) {
	if len(items) == 0 {
		return
	}
	err := s.do(ctx, func(ctx context.Context, conn *pgx.Conn) error { return s.transact(ctx, conn, items) })
	if err == nil {
		return
	}
	open := writable(items)
	switch {
	case blamesRecords(err) && len(open) > 1:
		first, second := halve(open)
		if len(second) == 0 { // one joint, whose shards find the culprit by committing alone
			refuseDivided(open, open)
			return
		}
		s.commit(ctx, first)
		s.commit(ctx, second)
	case blamesRecords(err) && len(open) == 1:
		open[0].settle(storage.Refused, s.blame(ctx, open[0], err))
	default:
		for _, it := range open {
			it.settle(storage.Refused, err)
		}
	}
}

// transact commits items in one transaction and sets their verdicts. An error means that nothing
// was written.
func (s *Store) transact(ctx context.Context, conn *pgx.Conn, items []*item) error {
	defer s.rollback(ctx, conn)
	for _, it := range items {
		it.settled = false
	}
	err := s.lock(ctx, conn, items, s.sql.lockShards)
	if sqlState(err) == codeLockNotAvailable {
		s.rollback(ctx, conn)
		err = s.lock(ctx, conn, items, s.sql.lockFree)
	}
	if err != nil {
		return err
	}
	if s.options.hooks.locked != nil {
		s.options.hooks.locked()
	}
	live := writable(items)
	if len(live) == 0 {
		return nil
	}
	return s.write(ctx, conn, live)
}

// rollback ends a transaction that is still open, so that its connection can be reused.
func (s *Store) rollback(ctx context.Context, conn *pgx.Conn) {
	if !conn.IsClosed() && conn.PgConn().TxStatus() != 'I' {
		_, _ = conn.Exec(ctx, "rollback") // if the rollback fails, the connection is discarded
	}
}

// lock begins a transaction, locks the rows of the items' shards, and sets the verdicts of the
// items that must not be written.
func (s *Store) lock(ctx context.Context, conn *pgx.Conn, items []*item, query string) error {
	shards := make([]int32, len(items))
	for i, it := range items {
		shards[i] = int32(it.batch.Shard)
	}
	epochs := make(map[uint32]uint64, len(items))
	var b pgx.Batch
	b.Queue("begin")
	if s.heating.Load() {
		b.Queue(`SET LOCAL plan_cache_mode = force_generic_plan`) // planning writeHot takes longer than running it
	}
	b.Queue(query, shards).Query(func(rows pgx.Rows) error {
		var shard int32
		var epoch int64
		var fsync string
		_, err := pgx.ForEachRow(rows, []any{&shard, &epoch, &fsync}, func() error {
			if fsync == "off" && s.checkFsync {
				return errFsync
			}
			epochs[uint32(shard)] = uint64(epoch)
			return nil
		})
		return err
	})
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return err
	}
	timeline := timelineOf(conn)
	for _, it := range items {
		epoch, found := epochs[it.batch.Shard]
		s.fence(it, epoch, found, timeline)
	}
	return nil
}

// fence sets the verdict of an item whose row could not be locked or has a different epoch.
func (s *Store) fence(it *item, epoch uint64, found bool, timeline string) {
	shard := it.batch.Shard
	if !found {
		it.settle(storage.Refused, s.unlockable(shard))
		return
	}
	if err := s.checkClaim(shard, epoch, it.batch.Epoch, timeline); err != nil {
		it.settle(storage.Fenced, lossError{err})
		return
	}
	if epoch != it.batch.Epoch {
		it.settle(storage.Fenced, fmt.Errorf("%w: shard %d, batch epoch %d, stored epoch %d", ErrFenced, shard, it.batch.Epoch, epoch))
	}
}

// write sends the items' records and the COMMIT in one round trip.
func (s *Store) write(ctx context.Context, conn *pgx.Conn, items []*item) error {
	var b pgx.Batch
	cold, changed, done := s.queueHot(&b, items)
	s.queueSets(&b, cold)
	s.queueRemoves(&b, items)
	if len(changed) > 0 {
		b.Queue(s.sql.markHot, changed)
	}
	s.queueTimes(&b, items)
	b.Queue("commit")
	results := conn.SendBatch(ctx, &b)
	if s.options.hooks.sent != nil {
		s.options.hooks.sent()
	}
	for range b.Len() - 1 {
		if _, err := results.Exec(); err != nil {
			_ = results.Close() // Close would return the same error as Exec
			return s.unanswered(conn, items, err)
		}
	}
	tag, err := results.Exec()
	_ = results.Close() // the transaction has ended; a broken connection is discarded
	switch {
	case err != nil && notCommitted(err):
		return err
	case err != nil:
		err = withWarning(conn, err)
	case tag.String() == "ROLLBACK":
		return committed(tag)
	default:
		err = committed(tag)
	}
	if err == nil {
		done()
		err = s.acknowledge(items, timelineOf(conn))
	}
	for _, it := range items {
		if err != nil {
			it.settle(storage.Unclear, fmt.Errorf("%w: the commit was not confirmed: %w", ErrUnavailable, err))
		} else {
			it.settle(storage.Done, nil)
		}
	}
	return nil
}

// acknowledge records that the server must have the items. It then checks the verdict, so trial.confirm
// either looks for the items or keeps them from being acknowledged.
func (s *Store) acknowledge(items []*item, timeline string) error {
	for _, it := range items {
		b := it.batch
		s.claims[b.Shard].replace(b.Epoch, progress{epoch: b.Epoch, time: b.Time, id: it.id})
		if it.id != 0 {
			s.times.clean.Store(false)
		}
	}
	return s.checkTimeline(timeline)
}

// unanswered handles an error that arrives before the reply to COMMIT. If the server rejected a
// statement and the transaction is in the failed state, nothing was written, because the server
// skips the remaining statements. Otherwise the transaction may have committed.
func (s *Store) unanswered(conn *pgx.Conn, items []*item, err error) error {
	if refused(err) && conn.PgConn().TxStatus() == 'E' {
		return err
	}
	for _, it := range items {
		it.settle(storage.Unclear, fmt.Errorf("%w: the connection was lost during the commit: %w", ErrUnavailable, withWarning(conn, err)))
	}
	return nil
}

// notCommitted reports whether an error in reply to COMMIT proves that the transaction was rolled
// back. On some PostgreSQL-compatible databases, some errors in reply to COMMIT can occur even
// though the transaction has committed.
func notCommitted(err error) bool {
	code := sqlState(err)
	return (refused(err) && (code == codeSerialization || code == codeDeadlock)) || blamesRecords(err)
}

func (s *Store) queueSets(b *pgx.Batch, items []*item) {
	var shards []int32
	var keys, values [][]byte
	size := 0
	flush := func() {
		if len(shards) > 0 {
			b.Queue(s.sql.upsert, shards, keys, values)
		}
		shards, keys, values = nil, nil, nil
		size = 0
	}
	for _, it := range items {
		for _, r := range it.sets {
			shards, keys, values = append(shards, int32(it.batch.Shard)), append(keys, notNil(r.Key)), append(values, notNil(r.Value))
			size += len(r.Key) + len(r.Value)
			if size >= statementBytes {
				flush()
			}
		}
	}
	flush()
}

// notNil keeps an empty slice from being sent as NULL.
func notNil(b []byte) []byte {
	if b == nil {
		return []byte{}
	}
	return b
}

func (s *Store) queueRemoves(b *pgx.Batch, items []*item) {
	var shards []int32
	var keys [][]byte
	for _, it := range items {
		for _, r := range it.removes {
			shards, keys = append(shards, int32(it.batch.Shard)), append(keys, notNil(r.Key))
		}
	}
	if len(shards) > 0 {
		b.Queue(s.sql.remove, shards, keys)
	}
}

// blame returns an error that names the record that the server rejects. The method uses a binary
// search for the shortest prefix of the batch that fails; the last record of that prefix is the
// culprit.
func (s *Store) blame(ctx context.Context, it *item, refusal error) error {
	low, high := 0, len(it.sets) // the culprit's index is in the range [low, high]
	for low < high {
		middle := (low + high) / 2
		err := s.try(ctx, &item{batch: it.batch, sets: it.sets[:middle+1]})
		switch {
		case err == nil:
			low = middle + 1
		case blamesRecords(err):
			high, refusal = middle, err
		default:
			low, high = len(it.sets), 0
		}
	}
	if low == len(it.sets) {
		return fmt.Errorf("%w: shard %d: %w", ErrRecord, it.batch.Shard, refusal)
	}
	return fmt.Errorf("%w: %s: %w", ErrRecord, describe(it.batch.Shard, it.sets[low]), refusal)
}

// try writes an item's records and rolls the transaction back.
func (s *Store) try(ctx context.Context, it *item) error {
	return s.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		defer s.rollback(ctx, conn)
		var b pgx.Batch
		b.Queue("begin")
		s.queueSets(&b, []*item{it})
		b.Queue("rollback")
		return conn.SendBatch(ctx, &b).Close()
	})
}
