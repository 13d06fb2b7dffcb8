package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster"
)

// Controller acquires and renews the leases of the shards that are assigned to this node, and has
// the runtime serve those shards. It is safe for concurrent use.
type Controller struct {
	cfg      Config
	events   *eventQueue
	epochs   epochTable
	view     atomic.Pointer[View]
	stats    stats
	moves    moveLog
	arrivals arrivals
	jitter   *jitter

	// record is set by Start before anything reads it.
	record cluster.Record
	// The field state is the state that the node announces. lastAnswer is the time of the
	// authority's last response, on Config.Clock.
	state      atomic.Value // cluster.State
	lastAnswer atomic.Int64
	// nodes is the number of nodes in the cluster, and largeFrom is the number from which the
	// cluster counts as large. The field "leads" is set while this node is the leader.
	nodes     atomic.Int64
	largeFrom int64
	leads     atomic.Bool
	// focus determines how the table is read. focusUpdated is signaled once the focus reflects the
	// last table. rereadTableNow and rereadMembersNow interrupt the current read.
	focus            atomic.Pointer[focus]
	focusUpdated     chan struct{}
	rereadTableNow   chan struct{}
	rereadMembersNow chan struct{}
	// unanswered is set if the last call to the authority's leader got no response.
	unanswered atomic.Bool
	// filling is set while this node's replica of the store is still catching up.
	filling atomic.Bool
	// stuck tells keepSession to end the session, because this node is unable to hand over its shards.
	stuck atomic.Bool
	// expelled is set once the cluster record has shown that this process must never serve again.
	expelled atomic.Bool
	// storeReplaced is closed if the reason is that the record names another store.
	storeReplaced chan struct{}
	// severalAgents is set once several agents have responded at the authority's address.
	severalAgents atomic.Bool
	refusals      refusals
	// quietUntil is the time, on Config.Clock, before which no further rejected epoch is logged.
	quietUntil atomic.Int64
	// lastFailure is the error of the last call if it got no response, and nil otherwise.
	lastFailure atomic.Pointer[error]
	// lostSessions tells keepSession that, according to a response from the authority, a session
	// has been lost.
	lostSessions chan cluster.Session

	running sync.WaitGroup
	mu      sync.Mutex
	begun   bool
	// end stops all goroutines. It is nil before Start.
	end     context.CancelFunc
	session cluster.Session
	closed  chan struct{}
	closing sync.Once
}

// New returns a controller. It does no I/O.
func New(cfg Config) (*Controller, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	ctl := &Controller{
		cfg: cfg, events: newEventQueue(), rereadTableNow: make(chan struct{}, 1), rereadMembersNow: make(chan struct{}, 1),
		lostSessions: make(chan cluster.Session, 1), closed: make(chan struct{}), focusUpdated: make(chan struct{}, 1), largeFrom: largeFrom,
		jitter: newJitter(cfg.Seed), storeReplaced: make(chan struct{}),
	}
	ctl.state.Store(cluster.Joining)
	ctl.filling.Store(cfg.Filling)
	self := cfg.Member
	self.State = cluster.Joining
	ctl.view.Store(&View{Self: self, changed: make(chan struct{})})
	return ctl, nil
}

// View returns the current view. It never returns nil.
func (ctl *Controller) View() *View { return ctl.view.Load() }

// Highest returns the highest known epoch of each of the given shards, in the same order. It
// ignores the epochs that the asking incarnation wrote.
func (ctl *Controller) Highest(asks cluster.Incarnation, shards []uint32) []uint64 {
	return ctl.epochs.highestBut(asks, shards)
}

// Offered handles a peer's announcement that the peer will release shards to this node, or a
// report of the peer's progress. Offered returns ErrNoAuthority if this node is currently unable
// to acquire the locks, and another error if this node is not accepting shards. The peer stops
// serving the shards once Offered returns, so Offered waits briefly until this node has seen the
// placement that assigns the shards to this node.
func (ctl *Controller) Offered(from cluster.Incarnation, offers []Offer) error {
	if ctl.unanswered.Load() || !ctl.View().Fresh {
		return ErrNoAuthority
	}
	answer := make(chan error, 1)
	ctl.events.offer(func(c *core) {
		if !c.acceptsShards() && slices.ContainsFunc(offers, Offer.isRequest) {
			answer <- errNotAccepting
			return
		}
		for _, offer := range offers {
			ctl.epochs.note(offer.Shard, offer.Epoch, from)
			c.offered(from, offer)
		}
		c.moves.unplaced = append(c.moves.unplaced, unplaced{offers, answer})
	})
	timer := time.NewTimer(placementTimeout)
	defer timer.Stop()
	select {
	case err := <-answer:
		return err
	case <-timer.C:
		return nil
	case <-ctl.closed:
		return ErrClosed
	}
}

// EpochBumped tells the controller that the runtime has raised the store's epoch for a shard that
// the runtime is serving.
func (ctl *Controller) EpochBumped(shard uint32, epoch uint64) {
	ctl.events.post(func(c *core) { c.epochBumped(shard, epoch) })
}

// Fenced tells the controller that the store rejected a write under the given epoch. The argument
// "known" is the store's epoch, or 0 if that epoch is unknown.
func (ctl *Controller) Fenced(shard uint32, epoch, known uint64) {
	ctl.events.post(func(c *core) { c.fenced(shard, epoch, known) })
}

// Announce sets this node's state to cluster.Ready, cluster.Cordoned or cluster.Draining. It
// returns once the other members can see the new state.
func (ctl *Controller) Announce(ctx context.Context, state cluster.State) error {
	switch state {
	case cluster.Ready, cluster.Cordoned, cluster.Draining:
	default:
		return fmt.Errorf("controller: cannot set the node's state to %q", state)
	}
	done := make(chan struct{})
	ctl.events.post(func(c *core) { c.setRequested(state, done) })
	select {
	case <-done:
		return nil
	case <-ctl.closed:
		return ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("controller: announce %s: %w", state, ctx.Err())
	}
}

// Leave hands over all shards and leaves the cluster. It announces that the node is draining, and
// then offers, drains and releases each shard. If there is no other member, Leave only drains and
// releases the shards. If ctx is done first, Leave releases the remaining shards immediately and
// returns ErrNotHandedOver. The controller is closed when Leave returns.
func (ctl *Controller) Leave(ctx context.Context) error {
	ctl.mu.Lock()
	joined := ctl.session != ""
	ctl.mu.Unlock()
	if !joined {
		return ctl.Close(ctx)
	}
	var errs []error
	if err := ctl.handOverAll(ctx); err != nil {
		errs = append(errs, err)
	}
	if ctl.cfg.Linger != nil {
		ctl.cfg.Linger(ctx)
	}
	ctl.stop()
	ctl.mu.Lock()
	session := ctl.session
	ctl.mu.Unlock()
	return errors.Join(append(errs, ctl.deregister(ctx, session))...)
}

// deregister removes the member from the authority. It tries for leaveTimeout even if ctx has ended. It waits longer
// while the authority has a leader, whose writes may merely be slow.
func (ctl *Controller) deregister(ctx context.Context, session cluster.Session) error {
	try, giveUp := context.WithTimeout(context.WithoutCancel(ctx), membershipTimeout)
	defer giveUp()
	left := make(chan error, 1)
	go func() { left <- ctl.cfg.Authority.Leave(try, session) }()
	pause := time.NewTimer(leaveTimeout)
	defer pause.Stop()
	for {
		select {
		case err := <-left:
			ctl.noteCall("leave", err)
			return err
		case <-pause.C:
		}
		if ctl.hasLeader(ctx) {
			pause.Reset(checkEvery)
			continue
		}
		giveUp()
		err := <-left
		if errors.Is(err, context.Canceled) {
			err = fmt.Errorf("controller: leave the cluster: %w: %w", cluster.ErrUnreachable, context.DeadlineExceeded)
		}
		ctl.noteCall("leave", err)
		return err
	}
}

func (ctl *Controller) hasLeader(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout/2)
	defer cancel()
	return ctx.Err() == nil && ctl.cfg.Authority.Ping(ctx) == nil
}

// handOverAll hands over all shards, and waits until this node holds no locks.
func (ctl *Controller) handOverAll(ctx context.Context) error {
	gone := make(chan error, 1)
	ctl.events.post(func(c *core) { c.leave(gone) })
	select {
	case err := <-gone:
		return err
	case <-ctl.closed:
		return ErrClosed
	case <-ctx.Done():
	}
	ctl.events.post((*core).releaseAll)
	timer := time.NewTimer(leaveTimeout)
	defer timer.Stop()
	select {
	case err := <-gone:
		return errors.Join(ErrNotHandedOver, err)
	case <-ctl.closed:
	case <-timer.C:
	}
	return ErrNotHandedOver
}

// Close stops all goroutines. It stops the shards but does not release their locks, which the
// authority frees when the member's check fails. Use Leave for a graceful shutdown. Close waits
// for the goroutines even if the given context is done.
func (ctl *Controller) Close(context.Context) error {
	ctl.stop()
	return nil
}

func (ctl *Controller) stop() {
	ctl.closing.Do(func() {
		close(ctl.closed)
		ctl.mu.Lock()
		end := ctl.end
		ctl.mu.Unlock()
		if end != nil {
			end()
		}
	})
	ctl.running.Wait()
	ctl.stats.unregister(ctl.cfg.Metrics)
}

// noteCall counts a call to the authority and records whether the call got a response.
func (ctl *Controller) noteCall(call string, err error) {
	ctl.stats.call(call, err)
	if err == nil || (!errors.Is(err, cluster.ErrUnreachable) && !errors.Is(err, context.Canceled) &&
		!errors.Is(err, context.DeadlineExceeded)) {
		ctl.lastAnswer.Store(int64(ctl.cfg.Clock()))
		ctl.lastFailure.Store(nil)
	} else if !errors.Is(err, context.Canceled) {
		ctl.lastFailure.Store(&err)
	}
	ctl.refusals.note(ctl.cfg.Logger, call, err)
	ctl.noteLeader(call, err)
	if errors.Is(err, cluster.ErrSeveralAgents) && !ctl.severalAgents.Swap(true) {
		ctl.cfg.Logger.Error("several Consul agents respond at the configured address; use the address of a single agent, not a load balancer",
			slog.String("node", ctl.cfg.Member.Name), slog.Any("err", err))
	}
}

// self returns the Member that this node announces to the cluster.
func (ctl *Controller) self() cluster.Member {
	m := ctl.cfg.Member
	m.State, _ = ctl.state.Load().(cluster.State)
	return m
}
