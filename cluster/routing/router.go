package routing

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
)

// Local runs operations on the shards that this node serves. The interface's methods have the same
// contracts as those of server.Backend.
type Local interface {
	handles.Invoker
	op.Submitter
	op.CommandSubmitter
	SubmitWait(op *handles.Operation, deadline time.Time, done op.Completer) (cancel func(final bool))
	EndWaits()
	// Watch runs until the shard ends the watch.
	invoke.Watcher
	OpenSession(shard uint32, done func(id string, epoch uint64, err error))
	CloseSession(shard uint32, id string, done func(epoch uint64, err error))
	// Name returns the node's name, and Shards returns the number of shards in the cluster.
	Name() string
	Shards() uint32
	// Serving reports whether this node serves a shard, and under which epoch. Serving is called
	// for every operation, so it must neither block nor allocate.
	Serving(shard uint32) (epoch uint64, ok bool)
}

// Config configures a Router.
type Config struct {
	Local Local
	// ClusterID identifies the cluster. The router sends nothing to a node that reports a
	// different ID.
	ClusterID [16]byte
	// StoreCopy names this node's copy of the store. The nodes of another copy count as another cluster.
	StoreCopy string
	// View returns the current view of the cluster.
	View func() View
	// Excluded, if not nil, returns the reason why this node may not take part in the cluster, or nil.
	Excluded func() error
	// TLS provides the certificates for connections to other nodes, each of which must present a
	// certificate for NodeName. If TLS is nil, connections are plaintext. If AllowPlaintext is
	// set, the router falls back to plaintext when TLS fails.
	TLS            *certs.Source
	NodeName       string
	AllowPlaintext bool
	// Connect opens a connection to a node's address. If Connect is nil, TCP is used.
	Connect func(ctx context.Context, addr string) (net.Conn, error)
	// Dial opens a stream to a node's address. If Dial is nil, the stream runs over a connection
	// from Connect.
	Dial func(ctx context.Context, addr string) (wire.Stream, error)
	// Logger receives state changes. If Logger is nil, nothing is logged.
	Logger *slog.Logger
	// Metrics is the set in which the router registers its metrics. Metrics may be nil.
	Metrics *metrics.Set
}

// Router accepts operations for any shard and routes them to the shard's owner. Its methods may be
// called concurrently.
type Router struct {
	cfg        Config
	local      Local
	self       string
	shards     uint32
	table      *table
	retryQueue retryQueue
	jobs       sync.Pool
	splits     sync.Pool
	counts     *counts
	log        *slog.Logger
	dialer     *nodeDialer

	ctx          context.Context // the lifetime of the background goroutines
	cancel       context.CancelFunc
	group        sync.WaitGroup
	noWaits      atomic.Bool
	unanswered   atomic.Int64 // the number of consecutive polls by askPeers that no node has answered
	startRetries sync.Once    // starts runRetries

	mu      sync.Mutex // guards the fields below
	started bool
	ended   bool
	peers   map[peerKey]*peer
	calls   map[string]*caller
	watches map[*forwardedWatch]struct{}
}

const (
	// MaxHops is the maximum number of times that an operation is forwarded.
	MaxHops = 3
	// maxRetryTime limits how long a job waits for its shard to have an owner.
	maxRetryTime = 5 * time.Second
	// A job that has spent more than retryTimeReset outside the retry queue gets a new time limit
	// of maxRetryTime when it returns to the queue.
	retryTimeReset = time.Second
	// minRetryDelay and maxRetryDelay bound the backoff after the presumed owner has rejected a
	// job.
	minRetryDelay = 5 * time.Millisecond
	maxRetryDelay = 200 * time.Millisecond
	// movingRetry is the retry delay suggested by a MOVING error.
	movingRetry = 50 * time.Millisecond
)

var errIncomplete = errors.New("routing: Config.Local and Config.View are required")

// New returns a router. It does no I/O.
func New(cfg Config) (*Router, error) {
	if cfg.Local == nil || cfg.View == nil {
		return nil, errIncomplete
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	d := newDialer(&cfg)
	if cfg.Dial == nil {
		cfg.Dial = d.stream
	}
	r := &Router{
		cfg: cfg, local: cfg.Local, self: cfg.Local.Name(), shards: cfg.Local.Shards(),
		table: newTable(cfg.Local.Shards()), log: cfg.Logger, dialer: d,
		peers: make(map[peerKey]*peer), calls: make(map[string]*caller), watches: make(map[*forwardedWatch]struct{}),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.retryQueue.wake = make(chan struct{}, 1)
	r.counts = newCounts(cfg.Metrics, r)
	return r, nil
}

// Start starts following the view. Further calls do nothing. Operations that arrive before Start
// wait in the retry queue, unless this node serves their shard.
func (r *Router) Start() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.started || r.ended {
		return
	}
	r.started = true
	r.group.Go(r.follow)
	r.group.Go(r.askPeers)
}

// Stop closes the streams to other nodes and fails all pending operations: with STOPPING if an
// operation was not applied, and with OUTCOME_UNKNOWN if it may have been applied. Stop returns
// when all goroutines have exited or ctx ends, and may be called more than once.
func (r *Router) Stop(ctx context.Context) error {
	r.mu.Lock()
	r.ended = true
	r.mu.Unlock()
	r.cancel()
	done := make(chan struct{})
	go func() {
		r.group.Wait()
		r.closeCalls()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
		return ctx.Err()
	}
	for _, j := range r.retryQueue.drain() {
		j.finish(0, j.localError(r.stopping()))
	}
	r.counts.unregister()
	return nil
}

// Name returns the node's name.
func (r *Router) Name() string { return r.self }

// ClusterID implements server.Peer.
func (r *Router) ClusterID() []byte { return r.cfg.ClusterID[:] }

// StoreCopy implements server.Peer.
func (r *Router) StoreCopy() string { return r.cfg.StoreCopy }

// Shards returns the number of shards in the cluster.
func (r *Router) Shards() uint32 { return r.shards }

// follow applies each new view to the table until the router stops.
func (r *Router) follow() {
	for {
		v := r.cfg.View()
		changed := v.Changed()
		r.applyView(v)
		select {
		case <-changed:
		case <-r.ctx.Done():
			return
		}
	}
}

// applyView updates the table from a view.
func (r *Router) applyView(v View) {
	changed := false
	for shard := range r.shards {
		if o, ok := v.Owner(shard); ok {
			changed = r.table.learn(shard, o, true, r.peerOf) || changed
		} else if v.Fresh() {
			changed = r.table.vacate(shard) || changed
		}
	}
	if v.Fresh() {
		r.retire(v)
	}
	if changed {
		r.tableChanged()
	}
}

// tableChanged retries queued jobs, ends the watches on former owners and connects to new owners.
func (r *Router) tableChanged() {
	r.retryQueue.signal()
	r.endWatches()
	for shard := range r.shards {
		if p := r.table.at(shard).peer; p != nil {
			p.connect()
		}
	}
}

// Heard updates the table after a node has announced that it owns a shard.
func (r *Router) Heard(o failure.Owner) { r.learn(&o) }

// learn updates the table with an owner reported by another node.
func (r *Router) learn(o *failure.Owner) {
	if o == nil || o.Shard >= r.shards {
		return
	}
	if r.table.learn(o.Shard, Owner{Node: o.Node, Addr: o.Addr, Epoch: o.Epoch}, false, r.peerOf) {
		r.tableChanged()
	}
}

// peerOf returns the peer for an owner, or nil if the owner is this node or has no address.
func (r *Router) peerOf(o Owner) *peer {
	if o.Node == r.self || o.Addr == "" {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	key := peerKey{node: o.Node, addr: o.Addr}
	p := r.peers[key]
	if p == nil {
		p = &peer{router: r, peerKey: key, reports: make(chan struct{}, peerReports)}
		r.peers[key] = p
	}
	return p
}

// retire closes the streams to nodes that have left the cluster and own no shards.
func (r *Router) retire(v View) {
	r.table.mu.Lock() // prevents a new route from picking up a peer that is about to be closed
	used, addrs := make(map[peerKey]bool), make(map[string]bool)
	uses := func(node, addr string) { used[peerKey{node, addr}], addrs[addr] = true, true }
	for _, m := range v.Members() {
		uses(m.Node, m.Addr)
	}
	for shard := range r.shards {
		o := &r.table.at(shard).owner
		uses(o.Node, o.Addr)
	}
	r.mu.Lock()
	var gone []*peer
	for key, p := range r.peers {
		if !used[key] {
			gone = append(gone, p)
			delete(r.peers, key)
		}
	}
	r.mu.Unlock()
	r.table.mu.Unlock()
	for _, p := range gone {
		p.stop()
		if !addrs[p.addr] {
			r.forget(p.addr)
		}
	}
}

// Serving reports whether this node serves a shard.
func (r *Router) Serving(shard uint32) bool {
	_, ok := r.local.Serving(shard)
	return ok
}

// Invoke implements handles.Invoker.
func (r *Router) Invoke(ctx context.Context, op *handles.Operation) error {
	if op.Method.Many {
		ops := [1]*handles.Operation{op}
		r.InvokeAll(ctx, ops[:])
		return op.Err
	}
	shard := keyspace.Shard(op.Key, r.shards)
	began := waitBegins(op)
	if !r.Serving(shard) {
		return r.invokeRemote(ctx, op, shard, began, nil)
	}
	err := r.local.Invoke(ctx, op)
	if err == nil || !isNotOwner(err) {
		return err
	}
	return r.invokeRemote(ctx, op, shard, began, err)
}

// isNotOwner reports whether an operation was refused because its shard belongs to
// another node, or is moving there.
func isNotOwner(err error) bool {
	e, ok := errors.AsType[*failure.Error](err)
	return ok && (e.Reason == failure.NotOwner || e.Reason == failure.Moving)
}

// Submit implements op.Submitter.
func (r *Router) Submit(o *handles.Operation, deadline time.Time, done op.Completer) {
	if o.Method.Many {
		op.SubmitEach(o, r.submitOwn, deadline, done)
		return
	}
	shard := r.shardOf(o)
	switch {
	case !r.Serving(shard):
		r.forward(r.newJob(o, shard, deadline, done))
	case o.Passage == nil || maybeApplied(o): // only a stream calls Again if the shard moves
		r.newJob(o, shard, deadline, done).submitLocal()
	default:
		r.local.Submit(o, deadline, done)
	}
}

// shardOf returns the shard of an operation on one key.
func (r *Router) shardOf(op *handles.Operation) uint32 {
	if op.Placed {
		return op.Origin.Shard
	}
	return keyspace.Shard(op.Key, r.shards)
}

// SubmitWait is like Submit for a method that may wait. The returned function, which may be nil,
// cancels the operation.
func (r *Router) SubmitWait(op *handles.Operation, deadline time.Time, done op.Completer) (cancel func(final bool)) {
	shard := r.shardOf(op)
	here, may := r.Serving(shard), op.MayWait()
	switch {
	case here && !may && op.Passage != nil:
		return r.local.SubmitWait(op, deadline, done)
	case may && r.noWaits.Load():
		done.Completed(0, r.stopping())
		return nil
	}
	j := r.newJob(op, shard, deadline, done)
	j.canceler = new(canceler)
	if here {
		j.submitLocal()
	} else {
		r.forward(j)
	}
	return j.cancel
}

// EndWaits fails every operation that is waiting for a lock or for an owner, with the reason
// STOPPING. Later operations that would have to wait fail in the same way. The operations keep
// their positions in lock queues.
func (r *Router) EndWaits() {
	r.noWaits.Store(true)
	r.local.EndWaits()
	r.mu.Lock()
	all := slices.Collect(maps.Values(r.peers))
	r.mu.Unlock()
	for _, p := range all {
		if l := p.link.Load(); l != nil {
			l.endWaits()
		}
	}
	for _, j := range r.retryQueue.takeAll() {
		j.finish(0, j.localError(r.stopping()))
	}
}

// Again implements server.Peer. It retries an operation that the runtime rejected because the
// shard has moved, and returns nil. If the operation cannot be retried, Again returns the error to
// send to the client.
func (r *Router) Again(op *handles.Operation, deadline time.Time, done op.Completer, err error) (instead error) {
	if !isNotOwner(err) {
		return err
	}
	p := op.Passage
	if p == nil || p.Routed {
		return err
	}
	shard := r.shardOf(op)
	if p.Hops > 0 {
		return r.explain(shard, err)
	}
	j := r.newJob(op, shard, deadline, done)
	j.noteRefusal(r, r.self, err)
	r.requeue(j)
	return nil
}

// explain adds the shard's owner to err if another node is known to own the shard.
func (r *Router) explain(shard uint32, err error) error {
	e, ok := errors.AsType[*failure.Error](err)
	if !ok || e.Owner != nil {
		return err
	}
	o := r.table.at(shard).owner
	if o.Node == "" || o.Node == r.self {
		return err
	}
	explained := *e
	explained.Owner = &failure.Owner{Shard: shard, Node: o.Node, Addr: o.Addr, Epoch: o.Epoch}
	return &explained
}

var (
	errStopping = failure.New(failure.Stopping, "the node is stopping; use another node or try again later").After(time.Second)
	errCanceled = failure.New(failure.Canceled, "canceled before the operation started")
)
