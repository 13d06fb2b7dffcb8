package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/clock"
)

// MaxSkew is the maximum difference between a node's clock and the clock of the store or of the
// node's peers. A node that exceeds this limit accepts no shards.
const MaxSkew = clock.MaxSkew

// Errors returned by Start, Offered and Leave, in addition to those of package cluster.
var (
	// ErrNameTaken means that another live process has this node's name.
	ErrNameTaken = errors.New("controller: another node has this name")
	// ErrAddrTaken means that another live process advertises this node's address.
	ErrAddrTaken = errors.New("controller: another node has this address")
	// ErrNoAuthority means that this node cannot reach the authority.
	ErrNoAuthority = errors.New("controller: this node cannot reach the authority")
	// ErrClosed means that the controller has been closed or has left the cluster.
	ErrClosed = errors.New("controller: closed")
	// ErrNotHandedOver means that Leave released some shards without handing them over. The next
	// owners of those shards must wait for the lock-delay.
	ErrNotHandedOver = errors.New("controller: not all shards were handed over")
)

// ErrReplaced is returned by Peers.Highest if another process of the same node responds at the
// member's address. The member's own process must then have exited, because two processes cannot
// listen on one address.
var ErrReplaced = errors.New("controller: a different process of the same node now responds at the member's address")

// ErrBadLink is a result of Config.Sick for which a node steps aside without asking Config.Well, because it may
// be unable to reach any member. Config.Sick must have ruled out a problem that all nodes share.
var ErrBadLink = errors.New("the node has a bad link")

// Config configures a Controller.
type Config struct {
	// Authority stores the members, the locks and the placement.
	Authority cluster.Authority
	// Member is this node. The State field is ignored.
	Member cluster.Member
	// Record holds this node's settings. Zero fields match any value; see cluster.Record.Fit.
	// LockDelay is used only if this node creates the cluster record. Features lists the features
	// that this node adds to the cluster record, which must include Baseline.
	Record cluster.Record
	// Baseline has the features that every member needs. The node does not start beside a member that lacks one.
	Baseline cluster.Features
	// Release, unless it is empty, is the feature that the node records once every member has it.
	Release string
	// Store raises epochs.
	Store Store
	// Shards is the runtime, which serves this node's shards.
	Shards Shards
	// Peers reaches the other members. If Peers is nil, the next owner of a shard always waits for
	// the lock-delay, and no peer is asked for epochs.
	Peers Peers
	// Network lets this node notice that a member has exited before the member's health check fails.
	// It may be nil, and is used only if Peers and Witness are set.
	Network Network
	// Shared indicates that all members use the same store. Witness indicates that this store can
	// report the epochs of shards, so that shards can be served without leases while the authority
	// is unavailable.
	Shared, Witness bool
	// NextEpoch is lease.Config.NextEpoch.
	NextEpoch func(found uint64) uint64
	// Copies, if not nil, transfers the states of moving shards when the store is not shared.
	Copies Copies
	// Filling indicates that this node cannot read the store yet, usually because its replica has to catch up. The node
	// accepts no shards until Filled is called.
	Filling bool
	// Failing returns an error if this node's store has been unable to commit for a while, and nil
	// if the store can commit. A node with a failing store releases its shards to other nodes.
	// Failing itself is nil if the store cannot report such failures.
	Failing func() error
	// Linger may delay Leave after the shards have been handed over. The view stays current meanwhile, so
	// the node can still forward calls. Linger must return when its context ends, and may be nil.
	Linger func(context.Context)
	// LeftBehind reports whether another member has the authority and the store, while this node's store is failing.
	// The node then stops its shards even if it cannot reach the authority. LeftBehind must not block, and may be nil.
	LeftBehind func() bool
	// Crowds reports whether this node, by staying aside, keeps another member from stepping aside. That ends its
	// probation. Crowds must not block, and may be nil.
	Crowds func() bool
	// Sick returns the reason why this node serves its shards much worse than it should, or nil. Sick must
	// not block. Well reports whether another member has no such problem, and can use the store. A sick
	// node steps aside only for a member that is well. Both functions may be nil.
	Sick func() error
	Well func(ctx context.Context, peer cluster.Member) bool
	// Suspects returns the members whose shards this node has been unable to use for seconds. They are challenged.
	// Suspects must not block. It may be nil, and is used only if Network is.
	Suspects func() []cluster.Member
	// Skew returns how far this node's clock is ahead of the clock of the store or the peers. Skew
	// itself is nil if the skew cannot be measured.
	Skew func(context.Context) (time.Duration, error)
	// Servers returns a number for each shard that identifies the shard's database server, or nil
	// if the placement should ignore the servers for now. Servers must not block, and must not
	// modify a slice that it has returned. Servers itself is nil if the store has no such servers.
	Servers func() []int
	// StoreLeader returns the name of the node that leads the replicated store, or "" if none is known. It must
	// not block. StoreLeader is nil if no node leads the store.
	StoreLeader func() string
	// Clock reads CLOCK_BOOTTIME. If Clock is nil, the machine's clock is used.
	Clock func() time.Duration
	// CheckTTL is the authority's check TTL. Zero means cluster.DefaultCheckTTL.
	CheckTTL time.Duration
	// Seed determines the random pauses between requests, so that a simulation can repeat them. Each
	// node needs its own seed. Zero means a random seed.
	Seed uint64
	// Logger may be nil.
	Logger *slog.Logger
	// Metrics may be nil. Each controller needs its own set.
	Metrics *metrics.Set
}

// Store raises epochs. A store that is not shared also reports and discards the states that it
// holds. Implementations must be safe for concurrent use.
type Store interface {
	// Raise makes new epochs durable. The results are in request order. After an error, the
	// outcome of every request is unknown. A request for the epoch 0 must change nothing.
	Raise(ctx context.Context, requests []EpochRaise) ([]EpochRaised, error)
	// Written returns the epoch under which the shard's states in this store were written, or 0 if
	// the store has no states of the shard. Written is not called for a shared store.
	Written(shard uint32) uint64
	// Empty discards the states of a shard that is not being served. Empty is not called for a
	// shared store.
	Empty(shard uint32)
}

// EpochRaise is a request to raise a shard's epoch.
type EpochRaise struct {
	Shard uint32
	Epoch uint64
	// From, if not zero, is the epoch that the store must currently have. The request also
	// succeeds if this incarnation has already raised the store's epoch to Epoch.
	From        uint64
	Incarnation cluster.Incarnation
}

// EpochRaised is the result of one EpochRaise.
type EpochRaised struct {
	OK bool
	// Epoch is the store's epoch. If OK is false, the request may have failed because the
	// requested epoch conflicts with the store's epoch.
	Epoch uint64
	// Time is the shard's clock at its last commit, in Unix milliseconds.
	Time int64
	// Err is the reason why the epoch was not raised, unless the reason is a conflict with Epoch.
	Err error
	// Unknown means that the outcome of this request is unknown, as if the whole call had failed.
	Unknown bool
}

// Shards serves the shards of this node. All methods except Drain are called from the controller's
// loop, so those methods must return quickly, and must not wait for anything that in turn waits
// for the controller.
type Shards interface {
	// Serve starts serving a shard.
	Serve(s Serving)
	// Extend extends the leases of served shards.
	Extend(shards []uint32, until time.Duration)
	// Confirm ends the lease of a shard but keeps serving the shard. Before each reply, the
	// runtime then checks the shard's epoch in the store. A later Serve, under an epoch that was
	// raised in the meantime, gives the shard a lease again. Confirm is called only if
	// Config.Witness is set.
	Confirm(shard uint32, epoch uint64)
	// Stop stops a shard immediately. It does nothing if the shard is not being served under the
	// given epoch.
	Stop(shard uint32, epoch uint64)
	// EndTasks is called repeatedly while the node leaves, if it has shards that no other node can take. It returns
	// false, for a limited time, while the running tasks finish.
	EndTasks() (ended bool)
	// Drain stops starting new operations, and returns once the operations in progress have been
	// committed and replied to. The shard keeps all its state until Stop or Resume is called. If
	// Drain fails, the shard continues to serve.
	Drain(ctx context.Context, shard uint32, epoch uint64) error
	// Resume lets a drained shard serve again.
	Resume(shard uint32, epoch uint64)
}

// Serving describes a shard that is to be served.
type Serving struct {
	Shard uint32
	// Epoch has already been raised in the store.
	Epoch uint64
	// Time is the shard's clock as recorded in the store, in Unix milliseconds.
	Time int64
	// Until is the end of the lease, on Config.Clock.
	Until time.Duration
}

// Peers sends requests to the other members. Implementations must be safe for concurrent use.
type Peers interface {
	// Offer announces to a member that shards will be released to that member.
	Offer(ctx context.Context, to cluster.Member, from cluster.Incarnation, offers []Offer) error
	// Highest calls Controller.Highest on a member. Only the process with the member's incarnation
	// may respond; see ErrReplaced.
	Highest(ctx context.Context, of cluster.Member, asks cluster.Incarnation, shards []uint32) ([]uint64, error)
	// Serves asks a member whether that member is serving any shards. Serves is called only if
	// Config.Witness is set.
	Serves(ctx context.Context, of cluster.Member) (bool, error)
}

// Network reports on the connections that Peers uses. Implementations must be safe for concurrent use.
type Network interface {
	// AwaitDisconnect returns once no connection to the address is open, or ctx is done.
	AwaitDisconnect(ctx context.Context, addr string)
	// Refuses reports whether the address refuses a new connection.
	Refuses(ctx context.Context, addr string) bool
}

// Offer announces that a shard's owner will release the shard. An Offer is also sent to report the
// later stages of the move.
type Offer struct {
	Shard uint32
	// Epoch is the owner's epoch.
	Epoch   uint64
	Handoff cluster.HandoffID
	// GivenUp and LockIndex report the owner's progress when the owner sends the offer again.
	// GivenUp means that the owner has stopped serving the shard. A non-zero LockIndex means that
	// the owner has released the lock, and is the lock's new index.
	GivenUp   bool
	LockIndex uint64
	// Served means that the message is not an offer from the owner but a notice from the receiver,
	// which is now serving the shard under Epoch. The notice is for the nodes that forward calls
	// to the shard.
	Served bool
}

func (c *Config) validate() error {
	switch {
	case c.Authority == nil || c.Store == nil || c.Shards == nil:
		return errors.New("controller: Config.Authority, Store and Shards must be set")
	case c.Member.Name == "" || c.Member.Incarnation == cluster.Incarnation{}:
		return errors.New("controller: Config.Member must have a name and an incarnation")
	case c.CheckTTL < 0:
		return fmt.Errorf("controller: Config.CheckTTL is negative: %v", c.CheckTTL)
	}
	c.CheckTTL = cmp.Or(c.CheckTTL, cluster.DefaultCheckTTL)
	if c.Clock == nil {
		c.Clock = clock.SinceBoot
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}
