package epochs

import (
	"maps"
	"slices"
	"sync"

	"github.com/quern-io/quern/actors/internal/workers"
)

// Events tells the component that manages the leases that shards have raised their epochs or were fenced. It
// uses a dedicated goroutine, because the turn that reports an event may be running on a goroutine of that
// component. Only a shard's latest event of each type is kept.
type Events struct {
	// OnRaised and OnFenced receive the events. They may be nil, and must not change after Start.
	OnRaised func(shard uint32, epoch uint64)
	OnFenced func(shard uint32, epoch, known uint64)

	notifier workers.Notifier
	mu       sync.Mutex
	pending  map[uint32]event // by shard; protected by mu
}

// event holds the undelivered events of a shard. An epoch of 0 means that there is no event of that type.
type event struct {
	raised, fenced uint64
	known          uint64 // the store's epoch, which fenced the shard
}

// Start starts the goroutine.
func (e *Events) Start() { e.notifier.Start(e.deliver) }

// End delivers the remaining events, and ends the goroutine.
func (e *Events) End() { e.notifier.End() }

// Raised reports that a shard serves under an epoch that it has raised itself. Any goroutine may call it.
func (e *Events) Raised(shard uint32, epoch uint64) {
	e.add(shard, func(one *event) { one.raised = epoch })
}

// Fenced reports that a shard does not serve under an epoch. Any goroutine may call it.
func (e *Events) Fenced(shard uint32, epoch, known uint64) {
	e.add(shard, func(one *event) {
		one.fenced = epoch
		one.known = known
	})
}

func (e *Events) add(shard uint32, change func(*event)) {
	e.mu.Lock()
	one := e.pending[shard]
	change(&one)
	if e.pending == nil {
		e.pending = make(map[uint32]event)
	}
	e.pending[shard] = one
	e.mu.Unlock()
	e.notifier.Signal()
}

func (e *Events) deliver() {
	e.mu.Lock()
	events := e.pending
	e.pending = nil
	e.mu.Unlock()
	for _, shard := range slices.Sorted(maps.Keys(events)) {
		one := events[shard]
		if one.fenced < one.raised { // the fenced epoch belongs to an earlier lease term
			e.reportFenced(shard, one)
			one.fenced = 0
		}
		if one.raised != 0 && e.OnRaised != nil {
			e.OnRaised(shard, one.raised)
		}
		e.reportFenced(shard, one)
	}
}

func (e *Events) reportFenced(shard uint32, one event) {
	if one.fenced != 0 && e.OnFenced != nil {
		e.OnFenced(shard, one.fenced, one.known)
	}
}
