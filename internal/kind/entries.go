package kind

import "errors"

// ErrMiss means that a turn needs entries that are not in memory, or more entries than it may read
// on the shard. The kind must undo the turn and return a [Rerun]. A [Slow] never gets this error.
var ErrMiss = errors.New("kind: the entries are not in memory")

// Rerun is a [Slow] that runs an ordinary handler again after [ErrMiss]. Such a handler has no
// effects outside its grain, so it starts without waiting for the output gate. If its call is
// read-only, the grain keeps accepting writes, and the handler reads a snapshot.
type Rerun interface {
	Slow
	// State returns the copy of the state on which the handler runs.
	State() State
}

// Entries gives one run of a handler access to the collections of its grain. The run sees its own
// changes, and nothing else sees them until its turn has succeeded.
//
// An Entries and the collections that it returns are not safe for concurrent use. However, a
// handler may keep calling their methods after the shard has abandoned it. The methods copy their
// arguments. The slices that they return must not be modified, and are valid until the turn ends.
// Every error is either [ErrMiss] or a *failure.Error, and the turn must fail after any error.
type Entries interface {
	// Table and Feed open a collection. They fail if the collection has entries with a different
	// key type.
	Table(c *Collection) (Table, error)
	Feed(c *Collection) (Feed, error)
	// Clear removes all entries of a collection, whatever the type of their keys. A feed with
	// subscribers is only trimmed.
	Clear(c *Collection)
	// ClearAll removes the entries of all collections, including those that the kind does not
	// declare. If keepUnsent is set, the feeds that Unsent returns are only trimmed and keep their
	// subscriptions, which the caller must have ended.
	ClearAll(keepUnsent bool)
	// Unsent returns the names of the feeds whose subscribers may have yet to be sent an entry.
	Unsent() []string
	// Lost reports whether a restore or an import may have undone a change that was made at the given
	// time, in Unix milliseconds.
	Lost(at int64) (bool, error)
	// Publishing returns the run's report on subscriptions, to which the caller may add.
	Publishing() *Publishing
	// Reset discards the changes.
	Reset()
}

// Ordered is a collection whose records can be read in the order of their keys.
type Ordered interface {
	// Len returns the number of entries.
	Len() uint64
	// Seek returns the entry that is nearest to the given key in the given direction. ok is false
	// if there is no such entry.
	Seek(from []byte, to Direction) (key, record []byte, ok bool, err error)
}

// Direction selects the entry that [Ordered.Seek] returns.
type Direction uint8

// The directions of a seek.
const (
	AtOrAbove Direction = iota
	Above
	Below
)

// Table is an ordered map.
type Table interface {
	Ordered
	Get(key []byte) (record []byte, ok bool, err error)
	// Put adds or replaces an entry. The key must not be longer than [MaxEntryKey].
	Put(key, record []byte) error
	Delete(key []byte) error
}

// Feed is an append-only log. Only Seek and Read need the store.
type Feed interface {
	Ordered
	// Last returns the highest sequence number that the feed has issued.
	Last() uint64
	Append(record []byte) (seq uint64, err error)
	// Trim removes the oldest entries, so that at most the given number of entries remain.
	Trim(keep uint64)
	// Need keeps entries for subscribers, starting at the given sequence number, even if those entries
	// are trimmed. The argument is 0 if the feed has no subscribers.
	Need(seq uint64) error
	// Read returns an entry that has not been trimmed, or that is kept for subscribers.
	Read(seq uint64) (record []byte, ok bool, err error)
	// Oldest returns the lowest sequence number that Read accepts.
	Oldest() uint64
	// Replace replaces the record of such an entry with an equivalent one. A read in progress may see either.
	Replace(seq uint64, record []byte) error
}
