package states

import (
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// readOnlyCache is the size of the block cache of a ReadOnly, and readOnlyFiles limits its open tables.
const readOnlyCache, readOnlyFiles = 8 << 20, 64

// ReadOnly is a storage.Reader for the state database of a snapshot. It reads only the parts of the
// tables that it needs, and verifies their checksums. Damage causes files.ErrCorrupt.
type ReadOnly struct{ pebble *pebble.DB }

func readOnlyOptions(fsys vfs.FS) *pebble.Options {
	o := &pebble.Options{
		FS: fsys, ReadOnly: true, DisableWAL: true, DisableTableStats: true,
		CacheSize: readOnlyCache, MaxOpenFiles: readOnlyFiles, Logger: silentLogger{},
		EventListener: &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}}, // the read fails
	}
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBits)
	}
	o.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest() // see DB.Open
	return o
}

// OpenReadOnly opens the database in dir. It changes no file, but creates Pebble's lock file.
func OpenReadOnly(fsys vfs.FS, dir string) (*ReadOnly, error) {
	db, err := isolated(func() (*pebble.DB, error) { return pebble.Open(dir, readOnlyOptions(fsys)) })
	if err != nil {
		return nil, asCorrupt(err)
	}
	return &ReadOnly{db}, nil
}

// asCorrupt wraps an error, which may be nil, in files.ErrCorrupt if it means that a file is damaged.
func asCorrupt(err error) error {
	if err != nil && !errors.Is(err, files.ErrCorrupt) && damaged(err) {
		return fmt.Errorf("%w: %w", files.ErrCorrupt, err)
	}
	return err
}

// Close must follow all reads.
func (r *ReadOnly) Close() error { return r.pebble.Close() }

// Read implements storage.Reader.
func (r *ReadOnly) Read(ctx context.Context, shard uint32, keys [][]byte, found func(i int, value []byte)) error {
	for i, key := range keys {
		value, closer, err := r.pebble.Get(appendStateKey(nil, shard, key))
		if errors.Is(err, pebble.ErrNotFound) {
			continue
		}
		if err != nil {
			return asCorrupt(err)
		}
		found(i, value)
		if err := closer.Close(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// Scan implements storage.Reader.
func (r *ReadOnly) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return r.scan(ctx, Range{Shard: shard, From: from, To: to}, yield)
}

// ScanBackward implements storage.Reader.
func (r *ReadOnly) ScanBackward(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return r.scan(ctx, Range{Shard: shard, From: from, To: to, Backward: true}, yield)
}

func (r *ReadOnly) scan(ctx context.Context, in Range, yield func(key, value []byte) bool) error {
	bounds := &pebble.IterOptions{LowerBound: appendStateKey(nil, in.Shard, in.From), UpperBound: appendStateKey(nil, in.Shard, in.To)}
	if len(in.To) == 0 {
		bounds.UpperBound = appendStateKey(nil, in.Shard+1, nil)
	}
	it, err := r.pebble.NewIter(bounds)
	if err != nil {
		return err
	}
	first, next := it.First, it.Next
	if in.Backward {
		first, next = it.Last, it.Prev
	}
	for ok := first(); ok && ctx.Err() == nil; ok = next() {
		_, key, _, _ := ParseKey(it.Key())
		value, err := it.ValueAndErr()
		if err != nil || !yield(key, value) { // Close returns the error
			break
		}
	}
	return errors.Join(asCorrupt(it.Close()), ctx.Err())
}

// silentLogger drops Pebble's messages.
type silentLogger struct{}

func (silentLogger) Infof(string, ...any) {}

func (silentLogger) Errorf(string, ...any) {}

// Fatalf must not return. Only Open has a reason to call it in a database that nobody writes.
func (silentLogger) Fatalf(format string, args ...any) {
	panic(fmt.Errorf(format, args...)) //nolint:forbidigo // isolated turns it into an error
}
