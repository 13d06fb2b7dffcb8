package storage

import (
	"context"
	"errors"
	"time"
)

// Logged is a Store that puts the changes of all shards into one numbered order, its log, and can read
// that order back. The store as it was after any entry of the log is consistent, because a crash can
// leave it so.
type Logged interface {
	Store

	// LogEnd returns a position that follows every commit that was acknowledged before the call.
	LogEnd(ctx context.Context) (Position, error)

	// ReadLog calls yield for each durable commit after a position, in order, until yield returns
	// false. The batches are those that took effect, in the encoding of package
	// storage/internal/payload, and are valid only during the call. Entries without such batches are
	// passed over, so the numbers need not be consecutive.
	//
	// ReadLog returns the position that it has reached, even with an error. It returns ErrLogGap if
	// the store cannot continue from that position.
	ReadLog(ctx context.Context, from Position, yield func(number uint64, batches []byte) bool) (Position, error)

	// KeepLog tells the store that only the entries after a number are still needed. The store keeps
	// them up to a limit, and as long as its disk has room; it never refuses a commit for their sake.
	// KeepLog does not block.
	KeepLog(after uint64)
}

// Position is a place in the log of a [Logged] store.
type Position struct {
	// Number is the number of the last entry before the place.
	Number uint64
	// Note lets the store continue from the place, and tell it from the place with the same number in
	// another history. Notes are stored, so a store must accept those of earlier releases.
	Note []byte
}

// KeptPatience is how long Compacter.Compact waits for the entries that [Logged] keeps.
const KeptPatience = 30 * time.Second

var (
	// ErrLogGap means that the entries after a position are gone, or that the position belongs to
	// another history of the store.
	ErrLogGap = errors.New("storage: the log does not continue from this position")
	// ErrLogKept means that a compaction could not erase the log, because it is still needed.
	ErrLogKept = errors.New("the continuous backup has not stored the whole log yet: see quern top")
)
