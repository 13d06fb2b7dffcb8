package replicated

import (
	"errors"

	"github.com/quern-io/quern/storage/internal/files"
)

var (
	// ErrFounding is a store that cannot begin like this.
	ErrFounding = errors.New("replicated: the founders of the store do not fit")
	// ErrClosed is returned by every method after Close.
	ErrClosed = errors.New("replicated: store is closed")
	// ErrShard names a shard that the store does not have.
	ErrShard = errors.New("replicated: no such shard")
	// ErrTooLarge is a batch above the limit.
	ErrTooLarge = errors.New("replicated: the batch is too large")
	// ErrFenced is the reason in a Fenced verdict.
	ErrFenced = errors.New("replicated: the shard has another epoch")
	// ErrNoMajority says that no majority of the voters answered in time.
	ErrNoMajority = errors.New("replicated: no majority of members answers")
	// ErrDisk says that this member's disk takes no writes.
	ErrDisk = errors.New("replicated: the disk of this member takes no writes")
	// ErrOverloaded says that too much waits for the other members already.
	ErrOverloaded = errors.New("replicated: too many writes wait for other members")
	// ErrDiskFull says that too few voters have room on their disks.
	ErrDiskFull = errors.New("replicated: the disks of too many members are full")
	// ErrStopped says that this member has stopped for good, since its log contradicts what
	// others know. The log of the process has the reason.
	ErrStopped = errors.New("replicated: this member has stopped")
	// ErrOldFolder is the reason for that where the folder is an old copy: the leader knows that it
	// had acknowledged more. It must not vote any more; a new folder is filled by the others.
	ErrOldFolder = errors.New("replicated: the folder is an old copy, this member had acknowledged more")
	// ErrCorrupt is the reason where the folder is damaged. The message names the file.
	ErrCorrupt = files.ErrCorrupt

	// errSkipped is the fate of a proposal that is perhaps in an image which this member
	// took over.
	errSkipped = errors.New("replicated: this member was filled by another one meanwhile")
)
