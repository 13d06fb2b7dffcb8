package inspect

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/paging"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// Node gives an Inspector access to the running shards. Its methods may be called concurrently.
type Node interface {
	// Stopping reports whether the node is stopping.
	Stopping() bool
	// AwaitCommits waits until every write that the node's shards have acknowledged is in the store.
	AwaitCommits(ctx context.Context) error
	// AwaitRebuilds waits until the stored markers of the node's shards agree with the index functions of a kind.
	AwaitRebuilds(ctx context.Context, k kind.Indexer) error
	// LocalMessages returns the number of messages that have passed between shards without an outbox, and whether
	// others are still on their way. Only a single node whose store is not durable has such messages.
	LocalMessages() (arrived int64, underway bool)
	// HighestEpoch returns the highest epoch of the node's shards.
	HighestEpoch() uint64
	// LoadGrain and ResolveHold are the functions Load and Resolve of a [query.Scanner].
	LoadGrain(ctx context.Context, kind, key string)
	ResolveHold(ctx context.Context, kind, key string, hold *storev1.Hold) (commits bool, refused error)
}

// Config configures an Inspector.
type Config struct {
	Node  Node
	Kinds *catalog.Catalog
	Store storage.Store
	// Owners reads the records if only the owner of a shard has them, and is nil otherwise.
	Owners storage.Querier
	// Unrecorded receives the records of a type check.
	Unrecorded *Unrecorded
	// Measure is as in [query.Scanner].
	Measure func(query.Cost)
	// Now returns the time of the grains. Nil means time.Now.
	Now func() time.Time
	// Retention is how long the result of an idempotency key is kept.
	Retention time.Duration
	// MemoryBudget is the node's memory budget in bytes; see [query.Scanner].
	MemoryBudget int64
	// DecodeTimeout is how long a list waits for a program's code to decode one state.
	DecodeTimeout time.Duration
	Log           *slog.Logger
}

// Inspector reads the records of all shards. Its methods may be called concurrently.
type Inspector struct {
	// Repeats says whether a grain that is loaded may still have to be purged.
	Repeats Repeats

	node       Node
	kinds      *catalog.Catalog
	store      storage.Store
	shards     uint32
	scanner    *query.Scanner
	scattered  bool // the scanner reads from the shards' owners
	unrecorded *Unrecorded
	retention  time.Duration
	log        *slog.Logger
	build      atomic.Pointer[string] // see Build
	exports    exports
	// firstVersions holds the result of firstVersion for each stored name, or 0. The map never changes.
	firstVersions map[string]*atomic.Uint32
}

// New returns an Inspector. It does no I/O.
func New(cfg Config) *Inspector {
	info := cfg.Store.Info()
	_, shared := cfg.Store.(storage.Witness)
	ins := &Inspector{
		node: cfg.Node, kinds: cfg.Kinds, store: cfg.Store, shards: info.Shards, scattered: cfg.Owners != nil,
		unrecorded: cfg.Unrecorded, retention: cfg.Retention, log: cfg.Log,
		firstVersions: make(map[string]*atomic.Uint32),
	}
	ins.scanner = &query.Scanner{
		Records: cfg.Store, Shards: int(info.Shards), Store: info.ClusterID,
		Remote: shared || ins.scattered, Exclusive: info.Exclusive,
		FindKind: cfg.Kinds.Find, Load: cfg.Node.LoadGrain, Resolve: cfg.Node.ResolveHold, Purging: ins.Repeats.Possible,
		Measure: cfg.Measure, Now: cfg.Now, DecodeTimeout: cfg.DecodeTimeout, Log: cfg.Log, MemoryBudget: cfg.MemoryBudget,
	}
	ins.exports.init()
	ins.Repeats.over.Store(!info.Durable)
	if ins.scattered {
		ins.scanner.Records = cfg.Owners
	}
	for _, k := range cfg.Kinds.All() {
		ins.firstVersions[k.Name()] = new(atomic.Uint32)
	}
	return ins
}

// errStopping is host.ErrStopping with a cause that only callers in this process see. They have no other node to try.
var errStopping = failure.Wrap(paging.ErrClosed, failure.Stopping, "%s", host.ErrStopping.Message).After(host.ErrStopping.RetryAfter)

// prepareScan waits until a scan will see every write that has been acknowledged, and returns the
// context for the scan's reads. No wait is needed with a durable store, unless it reads from a replica.
// Nor is a wait needed if the records are read from the shards' owners, because an owner commits
// before it responds. The reads report nothing that a failover could undo.
func (ins *Inspector) prepareScan(ctx context.Context) (context.Context, error) {
	replica, lags := ins.store.(storage.Lagging)
	switch {
	case ins.node.Stopping():
		return nil, errStopping
	case lags:
		caughtUp, err := replica.CatchUp(ctx)
		return caughtUp, scanError(ctx, err)
	case ins.store.Info().Durable || ins.scattered:
		return storage.Settled(ctx), nil
	default:
		return ctx, ins.node.AwaitCommits(ctx)
	}
}

// scanError returns the error to report for a scan that returned err. A scan whose context has
// ended fails even if err is nil, because the scan may have skipped values.
func scanError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if _, ok := err.(*failure.Error); ok || err == nil {
		return err
	}
	return host.Unreadable(err)
}
