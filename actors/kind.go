package actors

import "github.com/quern-io/quern/internal/kind"

// These are aliases of the contract between the runtime and its kinds, which package
// internal/kind defines and documents.
type (
	// Kind is a type of grain.
	Kind = kind.Kind
	// State is the state of one grain.
	State = kind.State
	// Sizer is a State whose record can be larger than a few hundred bytes.
	Sizer = kind.Sizer
	// Undoer is a State that is too large to be copied before each turn.
	Undoer = kind.Undoer
	// Pinner is a State that can prevent its own eviction.
	Pinner = kind.Pinner
	// Canceler is a State that parks commands.
	Canceler = kind.Canceler
	// Checker is a State that can evaluate the conditions of a transaction.
	Checker = kind.Checker
	// Watchable is a State that clients can watch.
	Watchable = kind.Watchable
	// Composer is a Kind whose commands run on other grains of the same shard, atomically.
	Composer = kind.Composer
	// Gatherer is a Composer whose steps are independent.
	Gatherer = kind.Gatherer
	// Step is the part of a Composer's command that runs on one grain.
	Step = kind.Step
	// Stateless is the empty State of a Composer's grains.
	Stateless = kind.Stateless
	// Turn is passed to a handler.
	Turn = kind.Turn
	// Parked is returned by Apply if the command has no reply yet.
	Parked = kind.Parked
	// TestTurn describes a turn for testing a kind without a runtime.
	TestTurn = kind.TestTurn
)

// TurnAt returns a turn at a fixed time, for testing a kind without a runtime.
func TurnAt(key string, now int64) *Turn { return kind.TurnAt(key, now) }
