package kind

import (
	"log/slog"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
)

// Turn is what a handler may know about its surroundings. It is valid during
// Apply only.
type Turn struct {
	// Face is what handlers see of the turn. It is made by the first kind that
	// needs one, and stays with the shard.
	Face any
	// ReadOnly says that the command must change nothing: it came by a way on
	// which it is perhaps repeated.
	ReadOnly bool
	// Outside is for handlers that perhaps never end; nil in tests of a kind by
	// itself.
	Outside *Outside
	// Decoded, where it is not nil, gets each request that a handler is about to get
	// and that was decoded for it alone. Tests overwrite it after the turn.
	Decoded func(request any)
	// Identity is that of the call, Due the time for which its message was meant, 0 where
	// there is none.
	Identity Identity
	Due      int64
	// Message says that the command is a message, which may have waited since an earlier version
	// of the program sent it.
	Message bool
	// Returned is not nil in the turn of a message that has come back.
	Returned *Returned
	// Ended is not nil in the turn that takes over what a handler has done that could wait.
	Ended Slow
	// Sent gets what the turn sends, once it has ended well.
	Sent []Message

	shard   Shard
	key     string
	resumed bool
	parked  Parked
}

// Shard is what a turn wants from the shard that runs it.
type Shard struct {
	// Now is the shard's clock in Unix milliseconds.
	Now func() int64
	// Seen is Now for any goroutine; nil where Now is.
	Seen func() int64
	// Next returns rising numbers.
	Next func() uint64
	// Wake runs the calls that are parked under a waiter's name.
	Wake func(waiter string)
	// Log is the node's logger.
	Log *slog.Logger
	// Cluster is the id of the store, which no two have in common.
	Cluster [16]byte
	// Unnamed returns an Identity that no other call has; nil returns none.
	Unnamed func() Identity
	// Invoker is for the calls of handlers that may wait.
	Invoker handles.Invoker
}

// NewTurn returns a turn that the shard begins again and again by [Turn.Enter].
func NewTurn(s Shard) Turn { return Turn{shard: s} }

// TurnAt returns a turn at a fixed time, for testing a kind by itself.
func TurnAt(key string, now int64) *Turn {
	return &Turn{key: key, shard: Shard{Now: func() int64 { return now }}}
}

// Enter begins the turn of a grain.
func (t *Turn) Enter(key string) { t.key = key }

// Resume sets what Resumed returns.
func (t *Turn) Resume(resumed bool) { t.resumed = resumed }

// Now returns the shard's clock in Unix milliseconds. It never goes back, also
// not over a restart or a move.
func (t *Turn) Now() int64 { return t.shard.Now() }

// Seen is Now for code that runs outside.
func (t *Turn) Seen() int64 {
	if t.shard.Seen == nil {
		return t.Now()
	}
	return t.shard.Seen()
}

// Key returns the grain's key.
func (t *Turn) Key() string { return t.key }

// Next returns a number that is higher than any it has returned in this shard,
// also before a restart or a move.
func (t *Turn) Next() uint64 { return t.shard.Next() }

// Log returns the node's logger.
func (t *Turn) Log() *slog.Logger {
	if t.shard.Log == nil {
		return slog.New(slog.DiscardHandler)
	}
	return t.shard.Log
}

// Cluster returns the id of the store, which no two have in common.
func (t *Turn) Cluster() [16]byte { return t.shard.Cluster }

// Unnamed returns an Identity for a call that is not repeated.
func (t *Turn) Unnamed() (i Identity) {
	if t.shard.Unnamed != nil {
		i = t.shard.Unnamed()
	}
	return i
}

// Invoker runs the calls of handlers that may wait; nil where there are none.
func (t *Turn) Invoker() handles.Invoker { return t.shard.Invoker }

// Warn tells the node's log what a caller has done to the grain, and why.
func (t *Turn) Warn(what, reason string) {
	t.Log().Warn(what, slog.String("key", t.key), slog.String("reason", reason)) //nolint:sloglint // kinds give it as a constant
}

// Parked is what Apply returns instead of an error where the command has no
// answer yet. Unlike a refusal it lets the turn's changes stand: they are
// committed like any other, so a place in a queue is durable. The call is held
// under the waiter's name until a later turn wakes it; then its command is run
// again, with [Turn.Resumed] true, and answers or parks once more.
//
// A parked call that is run on a state which was read anew, after a reload of
// the shard, is not resumed: it is a new call to that state. One whose change
// the store refuses is answered with that refusal. Only a [Canceler] may park,
// and no item of a column.
type Parked struct { //nolint:errname // it takes an error's place and is none
	// Waiter names whom to wake. Several calls may be parked under one name
	// at a grain; all of them are woken together.
	Waiter string
}

// Error implements error.
func (p *Parked) Error() string { return "kind: " + p.Waiter + " waits" }

// Park returns the answer of a command that has to wait, a [*Parked]. It is
// valid until the turn is over.
func (t *Turn) Park(waiter string) error {
	t.parked.Waiter = waiter
	return &t.parked
}

// Resumed reports whether the command was parked before and has been woken.
func (t *Turn) Resumed() bool { return t.resumed }

// Wake lets the calls that are parked under a waiter's name run again, after
// this turn. Where none is parked it does nothing.
// What the turn undoes wakes nobody.
func (t *Turn) Wake(waiter string) { t.shard.Wake(waiter) }

// Canceler is a State that parks commands.
type Canceler interface {
	State
	// Cancel undoes what a parked command has left in the state, since its
	// caller has gone. The shard calls it, as a turn of its own, for the last
	// of the calls that were parked under a waiter's name, also where that
	// was woken and has not been run again.
	Cancel(t *Turn, command proto.Message) (changed bool)
}

// TestTurn describes a turn for testing a kind by itself.
type TestTurn struct {
	Key string
	// Now is in Unix milliseconds.
	Now     int64
	Resumed bool
	Next    func() uint64
	// Wake takes the names of the woken; nil wakes nobody.
	Wake func(waiter string)
}

// Turn returns the turn.
func (o TestTurn) Turn() *Turn {
	t := TurnAt(o.Key, o.Now)
	t.resumed, t.shard.Next, t.shard.Wake = o.Resumed, o.Next, o.Wake
	if t.shard.Wake == nil {
		t.shard.Wake = func(string) {}
	}
	return t
}

// WithNext returns the turn with other numbers, for testing a kind that wraps
// another.
func (t *Turn) WithNext(next func() uint64) *Turn {
	other := *t
	other.shard.Next = next
	return &other
}
