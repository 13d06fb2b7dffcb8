package embedded

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause"
	"github.com/quern-io/quern/storage/internal/datadir"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/states"
)

// Errors returned by Open. Each error is wrapped in a message that names the directory and says
// what to do.
var (
	// ErrForeign means that the directory is neither empty nor a data directory of this store.
	ErrForeign = datadir.ErrForeign
	// ErrNewer means that the directory was written in a newer format.
	ErrNewer = files.ErrNewer
	// ErrLocked means that another process, or another Store in this process, is using the
	// directory.
	ErrLocked = datadir.ErrLocked
	// ErrShards means that the directory was created with a different number of shards.
	ErrShards = errors.New("embedded: wrong number of shards")
	// ErrCorrupt means that acknowledged data is missing or modified. The message names the file
	// and the offset.
	ErrCorrupt = files.ErrCorrupt
	// ErrUnwritable means that the directory cannot be created or written.
	ErrUnwritable = datadir.ErrUnwritable
	// ErrShardCount means that Options.Shards is not a power of two, or is too large.
	ErrShardCount = errors.New("embedded: the number of shards must be a power of two, at most 65536")
)

// Errors returned by a running store.
var (
	// ErrClosed means that the store was closed. A retry cannot succeed.
	ErrClosed = cause.New(failure.Stopping, "embedded: store is closed")
	// ErrDiskFull means that the free space is below Options.MinFreeBytes, or that the file system
	// is out of space. Nothing was written, and writes resume automatically when space is
	// available. Open can also return this error. The error is retryable.
	ErrDiskFull = files.ErrFull
	// ErrBroken means that a write or a sync failed and the store is being reopened. In an Unclear
	// verdict the records may have been written; otherwise nothing was written. The error is
	// retryable.
	ErrBroken = cause.New(failure.StoreUnavailable, "embedded: store is recovering from a failed write")
	// ErrBehind means that the state database is failing or not keeping up, and the tail has
	// reached its limit. Nothing was written. The error is retryable.
	ErrBehind = cause.New(failure.Overloaded, "embedded: checkpoints are falling behind")
	// ErrGrow means that the journal file could not be extended. Nothing was written. If the disk
	// is full, the error also matches ErrDiskFull. The error is retryable.
	ErrGrow = journal.ErrGrow
	// ErrTooLarge means that the batch is larger than Options.MaxBatchBytes. A retry with the same
	// batch cannot succeed.
	ErrTooLarge = cause.New(failure.Limit, "embedded: batch is too large")
	// ErrShard means that the shard does not exist. A retry cannot succeed.
	ErrShard = cause.New(failure.Internal, "embedded: no such shard")
	// ErrFenced means that the shard has a different epoch. A retry with the same epoch cannot
	// succeed.
	ErrFenced = errors.New("embedded: shard has a different epoch")
)

// behind wraps a checkpoint error in ErrBehind.
func behind(err error) error {
	if errors.Is(err, states.ErrBehind) {
		return fmt.Errorf("%w: %w", ErrBehind, err)
	}
	return err
}

// advised adds advice for the operator to an ErrCorrupt.
func advised(err error, dir string) error {
	if errors.Is(err, ErrCorrupt) {
		return fmt.Errorf("%w; restore the directory from a backup, or save what is readable with quern restore %s --data NEW --skip-damaged", err, dir)
	}
	return err
}

// causeOf returns err as a log attribute. The attribute holds only the message, because Pebble's
// errors would otherwise print their stack traces.
func causeOf(err error) slog.Attr { return slog.String("err", err.Error()) }
