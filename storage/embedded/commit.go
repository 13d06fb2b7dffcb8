package embedded

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// Commit appends the batches to the journal, in a single frame if the batches fit in one. Commit
// syncs the journal and then makes the batches visible to readers. Once the append has begun, ctx
// is ignored, so a disk that hangs blocks the call. While compactions are behind, Commit first waits in
// proportion to the size of the batches.
//
// A Fenced verdict carries ErrFenced, and an Unclear verdict carries ErrBroken. A Refused verdict
// carries ErrClosed, ErrBroken, ErrDiskFull, ErrGrow, ErrBehind, ErrTooLarge, ErrShard,
// storage.ErrJoint or the context's error.
func (s *Store) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(batches))
	use := files.ForCommits
	if storage.IsShrinking(ctx) {
		use = files.ForDeletions
		s.space.DropBallast()
	}
	s.commits.Admit(batches, ctx.Done())
	g, err := s.lockWrite(ctx, 2*s.o.TailBytes)
	if err != nil {
		return s.refuse(verdicts, err)
	}
	defer func() { <-s.write }()
	for done := 0; done < len(batches); {
		n, err := s.commitSome(g, use, batches[done:], verdicts[done:])
		done += n
		if err != nil {
			g.Fail(err)
			s.refuse(verdicts[done:], fmt.Errorf("%w: write not attempted: %w", ErrBroken, err))
			break
		}
	}
	g.freezeAt(s.o.TailBytes)
	s.space.KeepBallast()
	s.metrics.commits.Inc()
	return verdicts
}

func (s *Store) refuse(verdicts []storage.Verdict, err error) []storage.Verdict {
	for i := range verdicts {
		verdicts[i] = storage.Verdict{Status: storage.Refused, Err: err}
	}
	s.metrics.refused.Add(len(verdicts))
	return verdicts
}

// commitSome commits as many batches from the start of the list as fit in one frame, and returns
// the number of batches that got a verdict. An error means that the journal failed. s.write must
// be held.
func (s *Store) commitSome(g *generation, use files.Use, batches []storage.Batch, verdicts []storage.Verdict) (int, error) {
	n, size := s.choose(batches, verdicts)
	if size == 0 {
		return n, nil
	}
	if err := s.space.Check(int64(size), use); err != nil {
		s.settle(verdicts[:n], storage.Refused, err)
		return n, nil
	}
	active := g.Active()
	frame := active.Room(journal.HeaderSize + size)[:journal.HeaderSize]
	records := 0
	for i := range batches[:n] {
		if verdicts[i].Err == nil {
			frame = payload.AppendBatch(frame, &batches[i])
			records += len(batches[i].Records)
		}
	}
	err := s.append(g, active, frame)
	switch {
	case err == nil:
		s.metrics.records.Add(records)
		return n, nil
	case errors.Is(err, ErrGrow):
		s.settle(verdicts[:n], storage.Refused, notGrown(err))
		return n, nil
	}
	s.settle(verdicts[:n], storage.Unclear, fmt.Errorf("%w: %w", ErrBroken, err))
	return n, err
}

// notGrown wraps an ErrGrow in the error that describes its cause: ErrBroken or ErrDiskFull.
func notGrown(err error) error {
	if errors.Is(err, files.ErrStopped) {
		return fmt.Errorf("%w: %w", ErrBroken, err)
	}
	return asFull(err)
}

// choose takes batches from the start of the list until the frame is full, and sets the verdicts
// of the batches that cannot be written. It returns the number of batches taken, and an upper
// bound on the encoded size of the writable batches. A joint is never divided between frames.
func (s *Store) choose(batches []storage.Batch, verdicts []storage.Verdict) (n, size int) {
	for n < len(batches) {
		end, need := storage.JointEnd(batches, n), 0
		for i := n; i < end; i++ {
			bound := payload.BatchBound(&batches[i])
			verdicts[i] = s.judge(&batches[i], bound)
			need += bound
		}
		switch {
		case storage.FailTogether(verdicts[n:end]):
			need = 0
		case need > s.o.MaxFrameBytes:
			storage.RefuseJoint(verdicts[n:end])
			need = 0
		case size+need > s.o.MaxFrameBytes:
			return n, size
		}
		size += need
		n = end
	}
	return n, size
}

// judge returns Done if a batch of the given size can be written.
func (s *Store) judge(b *storage.Batch, size int) storage.Verdict {
	switch {
	case b.Shard >= s.info.Shards:
		return storage.Verdict{Status: storage.Refused, Err: fmt.Errorf("%w: shard %d, shard count %d", ErrShard, b.Shard, s.info.Shards)}
	case b.Epoch != s.rows[b.Shard].Epoch || b.Epoch == 0:
		return storage.Verdict{Status: storage.Fenced, Err: fmt.Errorf("%w: shard %d, batch epoch %d, stored epoch %d", ErrFenced, b.Shard, b.Epoch, s.rows[b.Shard].Epoch)}
	case size > s.o.MaxBatchBytes:
		return storage.Verdict{Status: storage.Refused, Err: fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, size, s.o.MaxBatchBytes)}
	default:
		return storage.Verdict{}
	}
}

// settle sets the verdicts of the batches that were about to be written.
func (s *Store) settle(verdicts []storage.Verdict, status storage.Status, err error) {
	for i := range verdicts {
		if verdicts[i].Err == nil {
			verdicts[i] = storage.Verdict{Status: status, Err: err}
			s.metrics.refused.Inc()
		}
	}
}

// append seals a frame that was built in the active tail's memory, makes the frame durable, and
// applies the frame to the tail. s.write must be held.
func (s *Store) append(g *generation, active *states.Tail, frame []byte) error {
	start := time.Now()
	if err := g.journal.Write(frame); err != nil {
		return err
	}
	if s.o.hooks.showBeforeSync {
		if err := s.show(active, frame); err != nil {
			return err
		}
	}
	if err := g.journal.Sync(); err != nil {
		return err
	}
	g.next = g.journal.Next()
	s.metrics.sync.UpdateDuration(start)
	s.metrics.bytes.Add(len(frame))
	if s.o.hooks.showBeforeSync {
		return nil
	}
	return s.show(active, frame)
}

func (s *Store) show(active *states.Tail, frame []byte) error {
	ref := active.Accept(len(frame))
	_, err := active.Apply(s.rows, frame[journal.HeaderSize:], ref+journal.HeaderSize)
	s.metrics.unflushed.Set(float64(active.Bytes()))
	return err
}

// freezeAt starts a checkpoint if the active tail has the given size. A failure does not affect
// the current caller; the method freeze saves the error, and makeRoom reports it later. s.write
// must be held.
func (g *generation) freezeAt(size int64) {
	if g.Active().Bytes() >= size && !g.Frozen() && !g.Fence().Up() {
		_ = g.freeze()
	}
}

// Raise raises epochs with a single append. It returns ErrClosed, ErrBroken, ErrDiskFull, ErrGrow,
// ErrBehind, ErrShard or the context's error. After ErrBroken the epochs may have been raised;
// after any other error, no epoch was raised.
func (s *Store) Raise(ctx context.Context, requests []storage.Raise) ([]storage.Raised, error) {
	for i := range requests {
		if requests[i].Shard >= s.info.Shards {
			return nil, fmt.Errorf("%w: shard %d, shard count %d", ErrShard, requests[i].Shard, s.info.Shards)
		}
	}
	// A raise may grow the tail further than a commit may. Raises must succeed even while
	// checkpoints fail, because a shard cannot be read again until its epoch has been raised.
	g, err := s.lockWrite(ctx, 3*s.o.TailBytes)
	if err != nil {
		return nil, err
	}
	defer func() { <-s.write }()
	raised, frame := s.decide(g, requests)
	if len(frame) > journal.HeaderSize {
		err = s.append(g, g.Active(), frame)
	}
	switch {
	case err == nil:
		g.freezeAt(s.o.TailBytes)
		return raised, nil
	case errors.Is(err, ErrGrow):
		return nil, notGrown(err)
	}
	g.Fail(err)
	return nil, fmt.Errorf("%w: %w", ErrBroken, err)
}

// decide computes the results of the requests and builds a frame with the changed rows. The method
// does not check the free space, because a node must be able to raise epochs to start on a full
// disk. s.write must be held.
func (s *Store) decide(g *generation, requests []storage.Raise) ([]storage.Raised, []byte) {
	frame := g.Active().Room(journal.HeaderSize + len(requests)*payload.RowEntrySize)[:journal.HeaderSize]
	raised := make([]storage.Raised, len(requests))
	// If a shard appears twice, the second request must see the effect of the first request.
	changed := make(map[uint32]payload.Row, len(requests))
	for i := range requests {
		q := &requests[i]
		r, ok := changed[q.Shard]
		if !ok {
			r = s.rows[q.Shard]
		}
		granted, write := q.Decide(r.Epoch, r.Incarnation)
		if write {
			r.Epoch, r.Incarnation = q.Epoch, q.Incarnation
			changed[q.Shard] = r
			frame = payload.AppendRowEntry(frame, q.Shard, &r)
		}
		raised[i] = storage.Raised{OK: granted, Epoch: r.Epoch, Time: r.Time}
	}
	return raised, frame
}
