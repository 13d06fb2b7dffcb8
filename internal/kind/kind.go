// Package kind defines the contract between the runtime and the kinds of grains that it runs.
//
// Kinds depend on this package instead of on the runtime, so a client that shares a kind's
// declaration does not link the runtime.
//
// Every kind implements [Kind], and the state of each grain implements [State]. The other
// interfaces are optional, and the runtime detects them by type assertion. A [Turn] gives a
// handler access to the grain's shard.
//
// Most of this package is tested through the two sides of the contract: the kinds in package grains and its
// subdirectories, and the runtime in package actors. The tests of package fanout are in grains/subscribe*_test.go.
package kind

import (
	"errors"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// ErrUnreadable is the cause of the error that a state returns if its record cannot be decoded.
// The runtime does not store such an error as the operation's result, so a retry runs the
// operation again.
var ErrUnreadable = errors.New("kind: the record cannot be decoded")

// Kind is a type of grain. All grains of a shard take their turns one after another, so a kind's
// code must be pure: it does no I/O, takes no locks, starts no goroutines and uses only the turn's
// clock.
type Kind interface {
	// Name identifies the kind on the wire and in the store, so the name must never change. The
	// name is 1 to 200 bytes long.
	Name() string
	// New returns the state of a grain that has no record.
	New() State
}

// Reader is a Kind that can report whether a method is read-only.
type Reader interface{ Reads(method string) bool }

// Waiter is a Kind whose commands may wait for a change of their grain; see [Parked].
type Waiter interface {
	// Waiting returns the names of the methods that may wait.
	Waiting() []string
}

// State is the state of one grain. The shard calls the State's methods from one goroutine at a
// time.
type State interface {
	// Apply runs one command and fills in reply. If Apply returns an error, which must be a
	// *failure.Error, the shard undoes all changes. The shard treats the error like a reply: the
	// error is stored under the operation's idempotency key and waits at the output gate.
	//
	// The command is nil if the turn runs because the time returned by the method Due has come. A [Detacher] then
	// deletes its grain. It runs none of the program's code, sends nothing, and may return a [Rerun].
	Apply(t *Turn, command, reply proto.Message) (changed bool, err error)
	// Assign makes the receiver equal to another state of the same kind. The shard uses Assign to
	// undo a turn.
	Assign(from State)
	// Due returns the time at which the state next needs a turn without a command, in Unix
	// milliseconds on the shard's clock. Due returns 0 if no such turn is needed.
	Due() int64
	// Append appends the state's record to b. If Append appends nothing, the grain has no record.
	Append(b []byte) ([]byte, error)
	// Decode replaces the state with the state encoded in record. Decode must not retain record.
	Decode(record []byte) error
}

// Sizer is a State whose record can be larger than a few hundred bytes.
type Sizer interface {
	// Size returns the approximate size of the record in bytes. The shard calls Size in every turn
	// to limit the size of commits.
	Size() int
}

// Deletable is a State that can tell a grain that does not exist from one whose state is zero.
type Deletable interface {
	// Absent reports whether the grain does not exist.
	Absent() bool
}

// Undoer is a State that is too large to be copied before each turn. Instead of copying the state
// with Assign, the shard calls Begin before each Apply and Cancel, and calls Undo to roll the turn
// back.
type Undoer interface {
	State
	// Begin starts a turn. The argument is a spare state of the same kind in which the receiver
	// may record the turn's changes. The spare state is valid only for this turn, because the
	// shard reuses it for all grains of the kind.
	Begin(log State)
	// Undo reverts all changes since Begin.
	Undo()
}

// Detacher is a State whose Apply runs a program's code, which [Turn.Outside] supervises.
type Detacher interface {
	Undoer
	// Detach returns the state as it was before the running turn, so that the shard can abandon a
	// handler that hangs and carry on. The hanging handler keeps the values that it was given, and
	// the returned state shares none of those values.
	Detach() State
	// Copy returns a state that equals the receiver and shares no values with it. It must be called
	// between turns.
	Copy() (State, error)
}

// Forgetter is a State that may have fields that are not stored. Apply does not report changes of those.
type Forgetter interface {
	// HasUnstored returns the same result for all states of a kind.
	HasUnstored() bool
}

// HasUnstored reports whether a state has fields that are not stored.
func HasUnstored(s State) bool {
	f, ok := s.(Forgetter)
	return ok && f.HasUnstored()
}

// EncodedSizes explains the number in an error about a size.
const EncodedSizes = "sizes count the encoded form, and JSON makes bytes a third larger"

// Opener is a State whose Decode method only saves the record, because decoding the record runs a
// program's code. Apply decodes the record when a command first needs the state, and
// [Turn.Outside] supervises the decoding.
type Opener interface {
	// Open decodes the saved record now. Any error that Open returns has the cause
	// [ErrUnreadable].
	Open(t *Turn) error
}

// Pinner is a State that can hold information that its record lacks, such as the times at which
// leases expire. The shard does not evict a grain while Pinned returns true.
type Pinner interface {
	Pinned() bool
}

// Postponer is a Pinner whose deadlines stand for durations that clients measure themselves, such as
// leases. If the shard's time jumps forward, the shard calls Postpone between turns, with the length of the jump
// in milliseconds. Postpone must not change the state's record.
type Postponer interface {
	Postpone(ms int64)
}

// Watchable is a State that clients can watch.
type Watchable interface {
	State
	// Event returns the event that describes the state to its watchers. The argument "now" is the
	// shard's clock in Unix milliseconds. Event is called once per commit for all watchers of the
	// grain. The message must not change afterwards, so it may share only immutable parts of the
	// state.
	Event(at handles.Place, now int64) invoke.WatchMessage
}

// Quieter is a Watchable whose record can change although its watchers have nothing to learn.
type Quieter interface {
	// Quiet reports whether the change of the latest turn needs no event.
	Quiet() bool
}

// Hasher is a Kind that hashes its own requests. All retries of a request must have the same hash,
// regardless of the transport and encoding that each retry uses.
type Hasher interface {
	Kind
	// Hash returns the hash of a command, or a *failure.Error if the command cannot be decoded.
	// Hash may be called concurrently.
	Hash(command proto.Message) (Hash, error)
	// HashForTurn is like Hash, but may also return the request that it has decoded; see Turn.Request.
	HashForTurn(command proto.Message) (Hash, Request, error)
}

// Request is the decoded request of a command. Only its kind knows its type.
type Request any

// Hash identifies a request.
type Hash struct {
	// Released is the hash that every release of Quern stores and compares.
	Released uint64
	// Exact distinguishes different requests that have the same value in the field Released. Exact
	// is 0 if Released already distinguishes the requests, and in results that were stored by
	// older releases.
	Exact uint64
	// Normal is the same for all requests with the same meaning. It depends neither on a fencing token, the zone of a time
	// and the spelling of a number, nor on how a protobuf Any was packed. It is 0 if the request has none of those.
	Normal uint64
}

// Stored returns the two fields that a result stores. Releases up to 0.7.0 compare only one of them, so Normal
// takes the place of the other.
func (h Hash) Stored() Hash {
	switch {
	case h.Normal == 0:
		return h
	case h.Exact == 0:
		return Hash{Released: h.Released, Exact: h.Normal}
	default:
		return Hash{Released: h.Normal, Exact: h.Exact}
	}
}

// Within returns the hash of the same request as a part of another, which has the given hash or 0.
func (h Hash) Within(outer uint64) Hash {
	h.Released ^= outer
	if h.Exact != 0 {
		h.Exact ^= outer
	}
	if h.Normal != 0 {
		h.Normal ^= outer
	}
	return h
}

// Matches reports whether h, which is stored, belongs to the request that has the other hash.
func (h Hash) Matches(other Hash) bool {
	if other.Normal != 0 && (other.Normal == h.Released || other.Normal == h.Exact) {
		return true
	}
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

// Aliased is a Kind that can also be called by other names. The store always uses the name that
// the Name method returns.
type Aliased interface {
	Kind
	Aliases() []string
}

// Restricter is a Kind that refuses some commands before their turns, such as a client's call of an internal method.
type Restricter interface {
	Kind
	// RefuseClient returns a DENIED error if the command's method is internal, and nil otherwise.
	// RefuseClient may be called concurrently.
	RefuseClient(command proto.Message) error
	// RefuseJSON returns an INVALID_FIELD error if the command's request, which is JSON, would be invalid in
	// a strict command. RefuseJSON may be called concurrently.
	RefuseJSON(command proto.Message) error
}

// Publisher is a Kind whose feeds can have subscribers.
type Publisher interface {
	Kind
	// HandlesRefusal reports whether the kind has a handler for the entries that a subscriber's method refuses. The
	// subscriber's kind has the given names. HandlesRefusal may be called concurrently.
	HandlesRefusal(kinds []string, method string) bool
}

// Replayer is a Kind that can convert a stored reply, because a retry may ask for a different
// encoding than the first try did.
type Replayer interface {
	Kind
	// ReplyVersion returns the current version of the command's reply type.
	ReplyVersion(command proto.Message) uint32
	// Replay converts a stored reply of the given version to the current version, and to the encoding
	// that the command asks for. Both methods may be called concurrently.
	Replay(command, reply proto.Message, version uint32) error
}
