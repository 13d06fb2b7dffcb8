package replicated

import (
	"errors"
	"fmt"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause"
	"github.com/quern-io/quern/storage/internal/files"
)

var (
	// ErrFounding means that a store or replica cannot be created with the given arguments.
	ErrFounding = errors.New("replicated: invalid bootstrap configuration")
	// ErrClosed is returned by every method after Close, unless the replica had already stopped.
	ErrClosed = cause.New(failure.Stopping, "replicated: store is closed")
	// ErrShard means that the shard does not exist.
	ErrShard = cause.New(failure.Internal, "replicated: no such shard")
	// ErrTooLarge means that a batch exceeds the size limit.
	ErrTooLarge = cause.New(failure.Limit, "replicated: batch is too large")
	// ErrFenced is the reason in a Fenced verdict.
	ErrFenced = errors.New("replicated: shard has a different epoch")
	// ErrNoMajority means that no majority of the voters responded in time.
	ErrNoMajority = cause.New(failure.StoreUnavailable, "replicated: no majority of replicas is reachable")
	// ErrVotersGone is an ErrNoMajority that waiting will not resolve, because too many voters no
	// longer belong to the cluster.
	ErrVotersGone = fmt.Errorf("%w, because the disks of too many voters were replaced or removed", ErrNoMajority)
	// ErrNoIntactCopy is an ErrNoMajority of Renew: no other replica can serve, as far as this one can tell.
	ErrNoIntactCopy = fmt.Errorf("%w that includes an intact copy", ErrNoMajority)
	// ErrDisk means that this replica cannot write to its disk.
	ErrDisk = cause.New(failure.StoreUnavailable, "replicated: this replica cannot write to its disk")
	// ErrOverloaded means that too much data is already waiting for the other replicas.
	ErrOverloaded = cause.New(failure.Overloaded, "replicated: too many writes are waiting for other replicas")
	// ErrDiskFull means that too few voters have free disk space.
	ErrDiskFull = cause.New(failure.Overloaded, "replicated: the disks of too many replicas are full")
	// ErrStopped means that this replica has stopped, because its data is corrupt or its log
	// contradicts the other replicas. The error that wraps ErrStopped gives the reason.
	ErrStopped = cause.New(failure.StoreUnavailable, "replicated: this replica has stopped")
	// ErrOldFolder is the reason for ErrStopped if the directory is an old copy: the leader knows
	// that the replica had acknowledged more entries than the directory contains. The replica must
	// never vote again. The replica must be replaced by a new replica, which gets its data from
	// the rest of the group.
	ErrOldFolder = errors.New("replicated: the data directory is an old copy that lacks log entries that this replica has already acknowledged")
	// ErrDiverged is the reason for ErrStopped if the leader lacks entries that this replica has committed, because
	// another disk has lost them unnoticed. The directory may be their only copy.
	ErrDiverged = errors.New("replicated: this replica contradicts the leader, which has lost acknowledged writes")
	// ErrCrowded is the reason for ErrStopped if the replica needs a snapshot that fits on the disk only in place
	// of the replica's data. That data is intact, so the replica should be reopened if Renew fails.
	ErrCrowded = errors.New("replicated: the disk has no room for a snapshot next to the old data")
	// ErrCorrupt is the reason for ErrStopped if the data is corrupt. The message names the file.
	ErrCorrupt = files.ErrCorrupt

	// errStates marks an ErrCorrupt of openDir that says nothing about the log.
	errStates = errors.New("cannot load the state database")
	// errLog marks an error of the check of the log.
	errLog = errors.New("cannot read the log")
	// errNeeded refuses a renewal.
	errNeeded = fmt.Errorf("%w without this replica; its data directory is kept until a majority is available", ErrNoMajority)

	// errOnlyDeletions refuses a commit that does not shrink the store.
	errOnlyDeletions = fmt.Errorf(`%w (%w): free some disk space, or delete data and run "quern store compact"`, ErrDiskFull, files.ErrFull)

	// errSkipped is the result of a proposal that may be included in a snapshot that this replica
	// has installed.
	errSkipped = errors.New("replicated: this replica installed a snapshot while the write was pending")
)
