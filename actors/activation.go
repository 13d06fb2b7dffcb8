package actors

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/indexing"
	"github.com/quern-io/quern/actors/internal/inspect"
	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/actors/internal/overload"
	"github.com/quern-io/quern/actors/internal/timers"
	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/storage"
)

// activation holds all state that lives for one activation of a shard. An activation is one period
// during which the shard is loaded in memory. An activation starts with only the data that is in
// the store. A shard always has an activation, which is empty while the shard is not serving. When
// an activation ends, this struct is replaced as a whole, so that no state is carried into the next
// activation by accident.
//
// Work that runs outside the turn, such as a read, a commit or a timer, keeps a pointer to its
// activation and delivers its result through [activation.post].
type activation struct {
	residents      residents
	gate           gate
	processors     overload.Shard[*queuedCall]
	waits          waits
	replies        replies
	transitions    transitions
	watches        watches
	timers         timers.Table
	sessions       sessions
	dedup          dedup
	guards         guards
	transactions   transactions
	decisions      txn.Decisions
	holds          holds
	outbox         messaging.Outbox[*message]
	mail           mail
	tasks          tasks
	collections    collections
	subscriptions  subscriptions
	shapes         inspect.ShapeWriter
	indexes        indexes
	passes         indexing.Passes
	failedMessages messaging.FailedMessages
	sweep          collection.Sweep
	suspects       suspects
	crashes        crashes.Ledger
	blocks         blocks.Set

	owner         *shard
	previousEpoch uint64 // see host.Shard
	errReadOnly   error  // nil unless the shard is read-only; see admission.update
}

// part is embedded in the parts that use their shard.
type part struct{ shard *shard }

func (p *part) init(s *shard) { p.shard = s }

// replaceActivation gives the shard a new, empty activation.
func (s *shard) replaceActivation() {
	a := &activation{owner: s}
	a.residents.init(s)
	a.waits.init(s)
	a.gate.init(s, a)
	a.processors.Init(processorHost{a}, &s.rt.overload)
	a.replies.init(s)
	a.watches.init(s)
	a.timers.Init(timerHost{shardHost{a}}, &s.backlog)
	a.sessions.init(s)
	a.dedup.init(s)
	a.guards.init(s)
	a.transactions.init(s)
	a.decisions.Init(decisionHost{shardHost{a}}, s.rt.durable)
	a.holds.init(s)
	a.outbox.Init(outboxHost{shardHost{a}}, messaging.OutboxConfig{Durable: s.rt.durable, MaxMessages: s.rt.cfg.Mail.Delivery})
	a.mail.init(s, a)
	a.tasks.init(s)
	a.collections.init(s, a)
	a.subscriptions.init(s)
	a.shapes.Init(&s.rt.unrecorded)
	a.indexes.init(s)
	a.failedMessages.Init(failedMessagesHost{shardHost{a}}, s.rt.messageMonitor)
	a.suspects.init(s)
	a.crashes.Init(crashHost{shardHost{a}}, &s.rt.crashes)
	a.sweep.Init(sweepHost{shardHost{a}})
	a.passes.Init(passHost{shardHost{a}}, s.rt.passes)
	a.blocks.Init(shardHost{a}, s.admission.update)
	s.activation = a
	s.published.Store(a)
}

// post runs an event in the shard's turn, or drops the event if the activation has ended by then. A
// running event can therefore rely on its activation being the shard's current activation. Any
// goroutine may call post.
func (a *activation) post(event func()) { a.postAndHost(event, false) }

// postAndHost is like post. If the argument hosts is true and the shard is idle, the calling goroutine
// also runs the handlers that follow the event, which saves handing the shard to a worker. Such a
// goroutine must not be needed for anything else, because a handler may never return.
func (a *activation) postAndHost(event func(), hosts bool) {
	box := a.owner.box
	box.submit(box.calls.event(event, a, hosts))
}

// postAfter posts an event after a delay. The delay must be short, because the timer keeps the activation
// in memory.
func (a *activation) postAfter(delay time.Duration, event func()) {
	time.AfterFunc(delay, func() { a.post(event) })
}

// readStore runs the given function on a goroutine of the loader, and posts the event that the
// function returns. Only that event may touch the shard's state.
func (a *activation) readStore(read func(context.Context) (event func())) {
	a.owner.rt.loader.Add(func(ctx context.Context) { a.post(read(ctx)) })
}

// inBackground is like readStore, but is meant for calls to other grains. It runs the given
// function on its own goroutine, with a context that ends after the timeout or when the runtime
// stops.
func (a *activation) inBackground(timeout time.Duration, ask func(context.Context) (event func())) {
	a.owner.rt.inBackground(timeout, func(ctx context.Context) { a.post(ask(ctx)) })
}

// inBackground is like activation.inBackground, but posts no event.
func (r *Runtime) inBackground(timeout time.Duration, work func(context.Context)) {
	r.life.background.Add(1)
	r.workers.Schedule(func() {
		defer r.life.background.Done()
		ctx, cancel := context.WithTimeout(r.life.ctx, timeout)
		defer cancel()
		work(ctx)
	})
}

// shardHost shows an activation to the parts in other packages. A part that needs more than host.Shard
// gets a type that embeds shardHost.
type shardHost struct{ *activation }

var _ host.Shard = shardHost{}

func (h shardHost) ID() uint32                { return h.owner.id }
func (h shardHost) Now() int64                { return h.owner.now() }
func (h shardHost) Next() uint64              { return h.owner.numbers.next() }
func (h shardHost) Epoch() uint64             { return h.owner.ownership.epoch() }
func (h shardHost) PreviousEpoch() uint64     { return h.previousEpoch }
func (h shardHost) Serving() bool             { return h.owner.ownership.is(serving) }
func (h shardHost) Stopping() bool            { return h.owner.ownership.stopping() }
func (h shardHost) ForceCommit()              { h.gate.force() }
func (h shardHost) Post(event func())         { h.post(event) }
func (h shardHost) Ended() bool               { return h.owner.published.Load() != h.activation }
func (h shardHost) Log() *slog.Logger         { return h.owner.rt.log }
func (h shardHost) Records() storage.Surveyor { return h.owner.rt.store }

func (h shardHost) Go(work func(context.Context)) {
	life := &h.owner.rt.life
	life.background.Go(func() { work(life.ctx) })
}

func (h shardHost) Read(read func(context.Context) func()) { h.readStore(read) }

func (h shardHost) ReadFailed(message string, err error) { h.owner.logFailedRead(message, err) }
