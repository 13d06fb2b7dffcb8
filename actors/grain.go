package actors

import (
	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/indexing"
)

// grain is a grain in memory: the state of one key, and the shard's bookkeeping for it. Only the
// shard's turn may touch a grain.
//
// Invariant: a grain that is neither dirty nor committing equals its stored record. Only a dirty grain
// has changed results, guards or messages.
type grain struct {
	key   string
	state State
	extra *extra // usually nil
	// timer is the due time that the timer table will have for this grain once the commit in flight
	// is durable, or 0 if the table will have no timer for the grain. For a user-defined kind, the timer may be earlier.
	timer     int64
	kind      *kindGrains
	flags     grainFlags
	charged   shortSize // the grain's part of residentBytes.total
	ringIndex int32     // index in residents.ring
}

type grainFlags uint16

const (
	// loading means that the record has not been read yet. Calls wait in extra.loadWaiters.
	loading grainFlags = 1 << iota
	// dirty means that the grain has changed since the last commit started.
	dirty
	// committing means that the grain is part of the commit in flight.
	committing
	// touched means that the grain has been used since the eviction scan last visited it.
	touched
	// dropped means that the grain has been removed from the shard.
	dropped
	// watched means that the grain has watchers, and therefore a topic.
	watched
	// busy means that a slow handler is running, so writes have to wait; see extra.slow.
	busy
	// mailOnly means that the grain is dirty only because its inbox, its collections or its results have
	// changed. The grain's state is not written again, and may not even be loaded.
	mailOnly
	// awaited means that the grain is in parkedCalls.grains.
	awaited
	// hasCollections means that the grain's kind declares collections, or that the grain has stored
	// collections.
	hasCollections
	// mayHaveLocals means that the grain has run a slow handler, or that its kind has tasks. Both
	// can open local values.
	mayHaveLocals
	// indexed means that the grain's kind declares indexes or tracks its changes, or that the grain has
	// a stored header.
	indexed
	// held means that a transaction has reserved the grain, so even reads have to wait; see extra.hold.
	held
	// suspected means that the grain's handlers may need a mark before they run; see suspects.watch.
	suspected
	// purgePending means that a purge from before a restore must be repeated first; see dedup_purge.go.
	purgePending
	// recordless means that the grain's state had no record when it was last loaded or committed.
	recordless
)

// readyFlags are the flags that do not delay a turn. Any other flag sends a grain's calls through
// shard.dispatch, instead of a batch or the fast path.
const readyFlags = dirty | committing | touched | watched | mailOnly | awaited | hasCollections | mayHaveLocals | indexed | recordless

// extra holds the fields that few grains use.
type extra struct {
	// loadWaiters are the calls that wait for the grain to be loaded. The field "pins" counts the
	// other calls that keep the grain resident: calls that were resumed but have not run yet, and
	// calls that wait elsewhere.
	loadWaiters waitQueue
	pins        int
	// dedup is nil until a call with an idempotency key, or a timer of kept results, needs the
	// table.
	dedup *dedupTable
	// guards holds the fencing tokens. The field is nil until the tokens are loaded.
	guards *guardTable
	// These flags are set while a load of the corresponding table is queued or in progress.
	loadGuards, loadInbox bool
	// inbox holds the waiting messages. The field is nil if the grain has not dealt with any
	// messages.
	inbox *inbox
	// collections holds the tables and feeds; see grain.collections.
	collections *collection.Grain
	// indexEntries holds the index entries. The field is nil if the grain has had none since it was loaded.
	indexEntries *indexing.Entries
	// waiters holds the calls that wait for a wake-up, grouped by the name under which they wait.
	// spare is an empty group that is kept for reuse.
	waiters map[string]*waiters
	spare   *waiters
	// slow is the handler of a busy grain, and busyCalls are the calls that wait for that handler
	// to end.
	// Invariant: slow is set if and only if the grain is busy. Otherwise no call waits.
	slow      *slowCall
	busyCalls waitQueue
	// Invariant: hold is set if and only if the grain is held. A held grain is not busy.
	hold *hold
}

func (g *grain) is(f grainFlags) bool { return g.flags&f != 0 }
func (g *grain) set(f grainFlags)     { g.flags |= f }
func (g *grain) clear(f grainFlags)   { g.flags &^= f }

func (g *grain) extras() *extra {
	if g.extra == nil {
		g.extra = &extra{}
	}
	return g.extra
}

// dedup returns the grain's table of kept results, or nil if the grain has no table yet.
func (g *grain) dedup() *dedupTable {
	if g.extra == nil {
		return nil
	}
	return g.extra.dedup
}

// size returns the size of the state if it is a Sizer, and 0 otherwise.
func (g *grain) size() int {
	if !g.kind.sized {
		return 0
	}
	if sizer, ok := g.state.(Sizer); ok {
		return sizer.Size()
	}
	return 0
}

// session returns the grain's state as a session, or nil if the grain is not a session.
func (g *grain) session() *idempotency.Session {
	s, _ := g.state.(*idempotency.Session)
	return s
}
