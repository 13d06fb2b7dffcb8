package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

var _ storage.Witness = (*Store)(nil)

// Confirm implements [storage.Witness] in one round trip. Confirm locks the shards' rows FOR SHARE
// and commits. A standby cannot take such a lock, and a primary that has lost its synchronous
// standbys cannot complete the commit, so neither kind of server can confirm an epoch. Confirm
// waits for commits and raises in progress. If another transaction locks a row for longer than
// Options.LockTimeout, only that row's shard is Refused. With [storage.AllowStale], it is a plain read.
func (s *Store) Confirm(ctx context.Context, epochs []storage.ShardEpoch) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(epochs))
	stale := storage.StaleAllowed(ctx)
	err := s.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if stale {
			return s.confirmStale(ctx, conn, epochs, verdicts)
		}
		found, err := s.confirm(ctx, conn, epochs, s.sql.witness)
		if sqlState(err) == codeLockNotAvailable {
			found, err = s.confirm(ctx, conn, epochs, s.sql.witnessFree)
		}
		if err != nil {
			return err
		}
		for i, e := range epochs {
			verdicts[i] = s.verdict(e, found, timelineOf(conn))
		}
		return nil
	})
	if err != nil {
		for i := range verdicts {
			verdicts[i] = storage.Verdict{Status: storage.Refused, Err: err}
		}
	}
	return verdicts
}

// confirm returns the epochs of the rows that could be locked.
func (s *Store) confirm(ctx context.Context, conn *pgx.Conn, epochs []storage.ShardEpoch, query string) (map[uint32]uint64, error) {
	defer s.rollback(ctx, conn)
	found := make(map[uint32]uint64, len(epochs))
	var b pgx.Batch
	b.Queue("begin")
	queueEpochs(&b, query, shardsOf(epochs), found)
	b.Queue("commit").Exec(committed)
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return nil, err
	}
	return found, nil
}

// confirmStale sets the verdicts without locking any row. It ignores earlier epochs, because a raise may overtake the read.
func (s *Store) confirmStale(ctx context.Context, conn *pgx.Conn, epochs []storage.ShardEpoch, verdicts []storage.Verdict) error {
	found := make(map[uint32]uint64, len(epochs))
	var b pgx.Batch
	queueEpochs(&b, s.sql.unlockedEpochs, shardsOf(epochs), found)
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return err
	}
	for i, e := range epochs {
		switch epoch, had := found[e.Shard]; {
		case !had:
			verdicts[i] = storage.Verdict{Status: storage.Refused, Err: s.unlockable(e.Shard)}
		case epoch > e.Epoch:
			verdicts[i] = fencedBy(e, epoch)
		}
	}
	return nil
}

func shardsOf(epochs []storage.ShardEpoch) []int32 {
	shards := make([]int32, len(epochs))
	for i, e := range epochs {
		shards[i] = int32(e.Shard)
	}
	return shards
}

func (s *Store) verdict(e storage.ShardEpoch, found map[uint32]uint64, timeline string) storage.Verdict {
	epoch, had := found[e.Shard]
	if !had {
		return storage.Verdict{Status: storage.Refused, Err: s.unlockable(e.Shard)}
	}
	if err := s.checkClaim(e.Shard, epoch, e.Epoch, timeline); err != nil {
		return storage.Verdict{Status: storage.Fenced, Err: lossError{err}}
	}
	if epoch != e.Epoch {
		return fencedBy(e, epoch)
	}
	return storage.Verdict{}
}

func fencedBy(e storage.ShardEpoch, stored uint64) storage.Verdict {
	err := fmt.Errorf("%w: shard %d, epoch %d, stored epoch %d", ErrFenced, e.Shard, e.Epoch, stored)
	return storage.Verdict{Status: storage.Fenced, Err: err}
}
