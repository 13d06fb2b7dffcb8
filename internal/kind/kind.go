// Package kind defines the contract between the runtime and the kinds of grains that it runs. It
// is part of Quern's engine; programs do not import it.
//
// Kinds depend on this package instead of on the runtime, so a client that shares a kind's
// declaration does not link the runtime.
//
// Every kind implements [Kind], and its grains implement [State]. The other interfaces are
// optional, and the runtime detects them by type assertion. A [Turn] gives a handler access to its
// shard.
package kind

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
)

// ErrUnreadable is the cause of the error that a state returns if its record cannot be decoded.
// The runtime does not keep that error as the operation's result, so a retry runs again.
var ErrUnreadable = errors.New("kind: the record cannot be decoded")

// Kind is a type of grain. Its grains run inside their shard's turn, so they must be pure: they do
// no I/O, take no locks, start no goroutines and use only the turn's clock.
type Kind interface {
	// Name identifies the kind on the wire and in the store, so it must never change. It is 1 to
	// 200 bytes long.
	Name() string
	// New returns the state of a grain that has no record.
	New() State
}

// Reader is a Kind that can report whether a method is read-only.
type Reader interface{ Reads(method string) bool }

// State is the state of one grain. The shard calls it from one goroutine at a
// time.
type State interface {
	// Apply runs one command and fills in reply. If it returns an error, which must be a
	// *failure.Error, the shard undoes all changes. The shard treats the error like a reply: it
	// keeps it under the operation's idempotency key and holds it at the output gate.
	//
	// The command is nil if the turn runs because the time returned by Due has come.
	Apply(t *Turn, command, reply proto.Message) (changed bool, err error)
	// Assign makes the receiver equal to another state of its kind. The
	// shard uses it to undo a turn.
	Assign(from State)
	// Due returns the time at which the state needs a turn of its own, in Unix milliseconds on the
	// shard's clock, or 0 if it needs none.
	Due() int64
	// Append appends the state's record to b. If it appends nothing, the grain has no record.
	Append(b []byte) ([]byte, error)
	// Decode replaces the state with the one that record holds. It must not retain record.
	Decode(record []byte) error
}

// Sizer is a State whose record can be larger than a few hundred bytes.
type Sizer interface {
	// Size returns the approximate size of the record in bytes. The shard calls it in every turn
	// to limit the size of its commits.
	Size() int
}

// Undoer is a State that is too large to be copied before each turn. Instead of copying the state
// with Assign, the shard calls Begin before each Apply and Cancel, and calls Undo to roll the turn
// back.
type Undoer interface {
	State
	// Begin starts a turn. The argument is a spare state of the same kind in which the receiver
	// may record the turn's changes. It is valid only for this turn, because the shard uses the
	// same spare state for all grains of the kind.
	Begin(log State)
	// Undo reverts all changes since Begin.
	Undo()
}

// Detacher is a State whose Apply runs a program's code, which [Turn.Outside] supervises.
type Detacher interface {
	Undoer
	// Detach returns the state as it was before the running turn, so that the shard can continue
	// without a handler that hangs. The hanging handler keeps the values that it was given, which
	// the returned state does not share.
	Detach() State
}

// Opener is a State whose Decode only saves the record, because decoding it runs a program's code.
// Apply decodes the record when a command first needs it, and [Turn.Outside] supervises the
// decoding.
type Opener interface {
	// Open decodes the saved record now. Any error that it returns has the cause [ErrUnreadable].
	Open(t *Turn) error
}

// Pinner is a State that can hold information that its record lacks, such as the times at which
// leases expire. The shard does not evict a grain while Pinned returns true.
type Pinner interface {
	Pinned() bool
}

// Watchable is a State that clients can watch.
type Watchable interface {
	State
	// Event returns the event that describes the state to its watchers. The argument now is the
	// shard's clock in Unix milliseconds. Event is called once per commit for all watchers of the
	// grain. The message must not change afterwards, so it may share only immutable parts of the
	// state.
	Event(at handles.Place, now int64) handles.WatchMessage
}

// Hasher is a Kind that hashes its own requests. All retries of a request must have the same hash,
// regardless of the transport and encoding that they use.
type Hasher interface {
	Kind
	// Hash returns the hash of a command, or a *failure.Error if the command cannot be decoded. It
	// may be called concurrently.
	Hash(command proto.Message) (Hash, error)
}

// Hash identifies a request.
type Hash struct {
	// Released is the hash that every release stores and compares.
	Released uint64
	// Exact distinguishes requests that have the same Released hash. It is 0 if Released is
	// already exact, and in results that were stored by older releases.
	Exact uint64
}

// Matches reports whether two hashes belong to the same request.
func (h Hash) Matches(other Hash) bool {
	if h.Exact != 0 && other.Exact != 0 {
		return h.Exact == other.Exact
	}
	return h.Released == other.Released
}

// Warner is a Kind that can report problems in its declaration that do not prevent the node from
// starting.
type Warner interface {
	Warnings() []string
}

// Aliased is a Kind that can also be called by other names. The store always uses Name.
type Aliased interface {
	Kind
	Aliases() []string
}

// Replayer is a Kind for which a retry may need the reply in a different encoding than the one
// that was kept.
type Replayer interface {
	Kind
	// Replay converts the kept reply to the encoding that the command asks for. It may be called
	// concurrently.
	Replay(command, reply proto.Message) error
}
