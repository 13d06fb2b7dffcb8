package history

import (
	"context"
	"errors"
	"log/slog"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/segments"
)

const (
	// scratchDir is the subdirectory of the data directory that has the temporary store.
	scratchDir = "history.tmp"
	// scratchBytes is the size of that store's tail, and of its cache.
	scratchBytes = 8 << 20
)

// scratch implements stored.Scratch.
type scratch struct {
	storage.Reader

	writer *segments.Replayer
}

// RemoveScratch deletes the temporary store of a process that has crashed. No call may be running.
func (s *Service) RemoveScratch(ctx context.Context) {
	if err := s.cfg.FS.RemoveAll(s.scratchPath()); err != nil {
		s.cfg.Logger.ErrorContext(ctx, "cannot delete the past states of grains", slog.String("dir", s.scratchPath()), slog.Any("err", err))
	}
}

func (s *Service) scratchPath() string { return s.cfg.FS.PathJoin(s.cfg.DataDir, scratchDir) }

// openScratch creates the temporary store, of which there is only one. The caller must call remove.
func (s *Service) openScratch(ctx context.Context) (_ *scratch, remove func(), _ error) {
	if err := s.cfg.FS.RemoveAll(s.scratchPath()); err != nil {
		return nil, nil, errScratch(err)
	}
	store, err := embedded.Open(ctx, embedded.Options{
		Dir: s.scratchPath(), FS: s.cfg.FS, Shards: s.cfg.Kinds.Shards, MinFreeBytes: s.cfg.MinFreeBytes,
		TailBytes: scratchBytes, CacheBytes: scratchBytes, GrowBytes: -1,
	})
	if err != nil {
		s.RemoveScratch(ctx)
		return nil, nil, errScratch(err)
	}
	remove = func() {
		_ = store.Close(context.WithoutCancel(ctx)) // its data is no longer needed
		s.RemoveScratch(ctx)
	}
	writer, err := segments.NewReplayer(ctx, store)
	if err != nil {
		remove()
		return nil, nil, errScratch(err)
	}
	return &scratch{Reader: store, writer: writer}, remove, nil
}

func (s *scratch) Put(ctx context.Context, shard uint32, r storage.Record) error {
	return errScratch(s.writer.Put(ctx, shard, r))
}

func (s *scratch) Flush(ctx context.Context) error { return errScratch(s.writer.Flush(ctx)) }

func errScratch(err error) error {
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return failure.Wrap(err, failure.StoreUnavailable, "cannot keep the past states in the node's data directory: %v", err)
}
