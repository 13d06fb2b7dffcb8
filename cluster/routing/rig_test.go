package routing_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testTimeout limits every wait in a test.
const testTimeout = 2 * time.Minute

const shards = 16

// inCluster is the ID of the cluster to which all test nodes belong.
var inCluster = [16]byte{1}

// testCluster holds the state that all nodes of a test share: an infallible store, and the owner
// of each shard.
type testCluster struct {
	mu       sync.Mutex // guards the fields below
	counters map[string]int64
	locks    map[string]*fakeLock
	sessions map[string]map[uint64]proto.Message
	once     map[string]proto.Message
	owners   map[uint32]routing.Owner
	changed  chan struct{}
	nodes    map[string]*node
	events   map[string]map[chan int64]struct{}
	opened   int
	adds     int64
	cluster  [16]byte
	echo     bool // nodes reply immediately and keep no state
}

type fakeLock struct {
	held  bool
	queue []*parked
}

type parked struct {
	op   *handles.Operation
	done op.Completer
	node *node
	over bool
}

func newTestCluster() *testCluster {
	return &testCluster{
		counters: make(map[string]int64), locks: make(map[string]*fakeLock), sessions: make(map[string]map[uint64]proto.Message),
		once: make(map[string]proto.Message), owners: make(map[uint32]routing.Owner), changed: make(chan struct{}),
		nodes: make(map[string]*node), events: make(map[string]map[chan int64]struct{}), cluster: inCluster,
	}
}

// view holds one node's view of the cluster.
type view struct {
	owners  map[uint32]routing.Owner
	members []routing.Member
	fresh   bool
	changed <-chan struct{}
}

func (v *view) Owner(shard uint32) (routing.Owner, bool) {
	o, ok := v.owners[shard]
	return o, ok && o.Node != ""
}
func (v *view) Members() []routing.Member { return v.members }
func (v *view) Fresh() bool               { return v.fresh }
func (v *view) Changed() <-chan struct{}  { return v.changed }

// unasked supplies the methods of server.Backend and server.Admin that no test calls.
type unasked struct {
	server.Backend
	server.Admin
}

// A node combines a Local and a router into a server backend.
type node struct {
	*routing.Router
	unasked

	testCluster *testCluster
	name        string
	local       *local
	srv         *server.Server
	deliver     atomic.Pointer[deliveryHook]
	reported    atomic.Pointer[func()] // is called for each report of an attempt

	mu      sync.Mutex // guards the fields below
	wrong   map[uint32]routing.Owner
	frozen  *view
	streams []wire.Stream // streams to other nodes
	cut     bool          // no other node is reachable
	// If this routing table is not nil, clients receive it instead of the current one.
	old *quernv1.ClusterServiceRoutesResponse
}

// Routes returns the router's table, or the old table if one is set.
func (n *node) Routes(ctx context.Context, version uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	n.mu.Lock()
	old := n.old
	n.mu.Unlock()
	if old != nil {
		return old, nil
	}
	return n.Router.Routes(ctx, version)
}

// age freezes the routing table that clients receive, so that it becomes stale.
func (n *node) age(tb testing.TB) {
	tb.Helper()
	old, err := n.Router.Routes(tb.Context(), 0)
	if err != nil {
		tb.Fatal(err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.old = old
}

// dialPeer opens a stream to another node, and records the stream so that the test can break it.
func (n *node) dialPeer(ctx context.Context, addr string) (wire.Stream, error) {
	n.mu.Lock()
	cut := n.cut
	n.mu.Unlock()
	if cut {
		return nil, errors.New("cut")
	}
	f, err := routing.DialTCP(ctx, addr)
	if err == nil {
		n.mu.Lock()
		n.streams = append(n.streams, f)
		n.mu.Unlock()
	}
	return f, err
}

// breakStreams breaks all streams to other nodes.
func (n *node) breakStreams() {
	n.mu.Lock()
	all := n.streams
	n.streams = nil
	n.mu.Unlock()
	for _, f := range all {
		f.Close()
	}
}

// local is a node's fake runtime.
type local struct {
	node   *node
	epochs [shards]atomic.Uint64 // 0 if the shard is not served
	calls  atomic.Int64
	moving atomic.Bool // reject everything with MOVING
	// denied selects a shard that is served but rejects operations with MOVING. Its value is
	// the shard's number plus one, or 0 for no shard.
	denied atomic.Uint32
	added  atomic.Int64 // number of adds that arrived in batches
	// If this channel is set, operations are sent to it instead of being run.
	hang atomic.Pointer[chan hung]
}

// hung holds an operation that has not been answered.
type hung struct {
	op   *handles.Operation
	done op.Completer
}

func (n *node) view() routing.View {
	w := n.testCluster
	w.mu.Lock()
	defer w.mu.Unlock()
	// Read the overrides only after taking the change signal, so that no update is missed.
	n.mu.Lock()
	frozen, wrong := n.frozen, n.wrong
	n.mu.Unlock()
	if frozen != nil {
		return frozen
	}
	v := &view{owners: make(map[uint32]routing.Owner), fresh: true, changed: w.changed}
	maps.Copy(v.owners, w.owners)
	maps.Copy(v.owners, wrong)
	for _, other := range w.nodes {
		addr := ""
		if other.srv != nil {
			addr = other.srv.GRPCAddr()
		}
		v.members = append(v.members, routing.Member{Node: other.name, Addr: addr, State: "ready"})
	}
	return v
}

// give moves shards from their current owners to the named node.
func (w *testCluster) give(to string, ids ...uint32) {
	w.mu.Lock()
	for _, shard := range ids {
		old := w.owners[shard]
		if n := w.nodes[old.Node]; n != nil {
			n.local.epochs[shard].Store(0)
		}
		epoch := old.Epoch + 1
		if to == "" {
			w.owners[shard] = routing.Owner{Epoch: old.Epoch}
			continue
		}
		n := w.nodes[to]
		w.owners[shard] = routing.Owner{Node: to, Addr: n.srv.GRPCAddr(), Epoch: epoch}
		n.local.epochs[shard].Store(epoch)
	}
	close(w.changed)
	w.changed = make(chan struct{})
	w.mu.Unlock()
}

// take removes shards from their owner without updating any view.
func (w *testCluster) take(ids ...uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, shard := range ids {
		if n := w.nodes[w.owners[shard].Node]; n != nil {
			n.local.epochs[shard].Store(0)
		}
	}
}

// start starts a node with a server on loopback.
func (w *testCluster) start(tb testing.TB, name string) *node {
	tb.Helper()
	n := &node{testCluster: w, name: name}
	n.local = &local{node: n}
	var to routing.Local = n.local
	if w.echo {
		to = echo{n.local}
	}
	r, err := routing.New(routing.Config{Local: to, ClusterID: w.cluster, View: n.view, Dial: n.dialPeer})
	if err != nil {
		tb.Fatal(err)
	}
	n.Router = r
	n.srv = server.New(server.Config{Backend: n, Admin: n, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)})
	if err := n.srv.Start(tb.Context()); err != nil {
		tb.Fatal(err)
	}
	w.mu.Lock()
	w.nodes[name] = n
	w.mu.Unlock()
	r.Start()
	tb.Cleanup(func() { n.stop(tb) })
	return n
}

func (n *node) stop(tb testing.TB) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := n.srv.Stop(ctx); err != nil {
		tb.Error(err)
	}
	if err := n.Stop(ctx); err != nil {
		tb.Error(err)
	}
}

// dial returns a client of the node. The client is closed when the test ends.
func (n *node) dial(tb testing.TB, o client.Options) *client.Client {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), testTimeout)
	defer cancel()
	c, err := client.DialWith(ctx, n.srv.GRPCAddr(), o)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	return c
}

// keyOf returns the i-th key of a shard.
func keyOf(shard uint32, i int) string {
	for n := 0; ; n++ {
		key := fmt.Sprintf("k%d:%d", i, n)
		if keyspace.Shard(key, shards) == shard {
			return key
		}
	}
}

func three(tb testing.TB) (w *testCluster, a, b, c *node) {
	tb.Helper()
	w = newTestCluster()
	a, b, c = w.start(tb, "a"), w.start(tb, "b"), w.start(tb, "c")
	for shard := range uint32(shards) {
		w.give([]string{"a", "b", "c"}[shard%3], shard)
	}
	return w, a, b, c
}

// The server needs the following methods, which the router does not provide.

func (n *node) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return &quernv1.ClusterServiceStatusResponse{ShardsTotal: shards}, nil
}

func (n *node) Where(_ context.Context, key string) (*quernv1.ClusterServiceWhereResponse, error) {
	shard := keyspace.Shard(key, shards)
	o, ok := n.Owner(shard)
	if !ok {
		return nil, failure.New(failure.NotOwner, "nobody")
	}
	return &quernv1.ClusterServiceWhereResponse{Key: key, Shard: shard, Node: o.Node, Addr: o.Addr, Epoch: o.Epoch}, nil
}

func (n *node) Ready() error { return nil }

func (n *node) Offer(context.Context, *quernv1.PeerServiceOfferRequest) (*quernv1.PeerServiceOfferResponse, error) {
	return &quernv1.PeerServiceOfferResponse{}, nil
}

// Read implements server.Peer.
func (n *node) Read(context.Context, *quernv1.PeerServiceReadRequest) (*quernv1.PeerServiceReadResponse, error) {
	return &quernv1.PeerServiceReadResponse{}, nil
}

// PauseShards implements server.Peer.
func (n *node) PauseShards(context.Context, *quernv1.PeerServicePauseShardsRequest) (*quernv1.PeerServicePauseShardsResponse, error) {
	return &quernv1.PeerServicePauseShardsResponse{}, nil
}

// ReportAttempt implements server.Peer.
func (n *node) ReportAttempt(context.Context, *quernv1.PeerServiceReportAttemptRequest) (*quernv1.PeerServiceReportAttemptResponse, error) {
	if hook := n.reported.Load(); hook != nil {
		(*hook)()
	}
	return &quernv1.PeerServiceReportAttemptResponse{}, nil
}

// Maintain implements server.Peer.
func (n *node) Maintain(context.Context, *quernv1.PeerServiceMaintainRequest) (*quernv1.PeerServiceMaintainResponse, error) {
	return &quernv1.PeerServiceMaintainResponse{}, nil
}

func (n *node) Notices(context.Context, *quernv1.PeerServiceNoticesRequest) (*quernv1.PeerServiceNoticesResponse, error) {
	return &quernv1.PeerServiceNoticesResponse{}, nil
}

// Describe implements server.Peer.
func (n *node) Describe(context.Context, *quernv1.PeerServiceDescribeRequest) (*quernv1.PeerServiceDescribeResponse, error) {
	return &quernv1.PeerServiceDescribeResponse{}, nil
}

// Deliver implements server.Peer.
func (n *node) Deliver(_ context.Context, in *quernv1.PeerServiceDeliverRequest) (*quernv1.PeerServiceDeliverResponse, error) {
	if _, serves := n.local.Serving(in.GetShard()); !serves {
		return nil, failure.New(failure.NotOwner, "not here")
	}
	if hook := n.deliver.Load(); hook != nil {
		return (*hook)(in), nil
	}
	return &quernv1.PeerServiceDeliverResponse{}, nil
}

// Copy implements server.Peer.
func (n *node) Copy(context.Context, *quernv1.PeerServiceCopyRequest) (*quernv1.PeerServiceCopyResponse, error) {
	return &quernv1.PeerServiceCopyResponse{}, nil
}

// Highest implements server.Peer.
func (n *node) Highest(_ context.Context, in *quernv1.PeerServiceHighestRequest) (*quernv1.PeerServiceHighestResponse, error) {
	out := &quernv1.PeerServiceHighestResponse{}
	for _, shard := range in.GetShards() {
		o, _ := n.Owner(shard)
		out.Epochs = append(out.Epochs, o.Epoch)
	}
	return out, nil
}

var (
	_ server.Backend = (*node)(nil)
	_ server.Peer    = (*node)(nil)
	_ wire.Stream    = nil
)

// The following methods implement the local runtime.

func (l *local) Name() string   { return l.node.name }
func (l *local) Shards() uint32 { return shards }

func (l *local) Serving(shard uint32) (uint64, bool) {
	epoch := l.epochs[shard].Load()
	return epoch, epoch != 0
}

func (l *local) Invoke(ctx context.Context, op *handles.Operation) error {
	done := make(chan error, 1)
	cancel := l.SubmitWait(op, time.Time{}, completer(func(_ uint64, err error) { done <- err }))
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		if cancel != nil {
			cancel(true)
		}
		return ctx.Err()
	}
}

type completer func(uint64, error)

func (f completer) Completed(epoch uint64, err error) { f(epoch, err) }

func (l *local) Submit(op *handles.Operation, deadline time.Time, done op.Completer) {
	l.SubmitWait(op, deadline, done)
}

// SubmitCommands implements op.CommandSubmitter. It applies each add once per sequence number or
// idempotency key. It defers all other commands.
func (l *local) SubmitCommands(c *op.Commands, places []uint32) {
	for _, place := range places {
		c.List[place].Left = !l.runCommand(&c.List[place])
	}
	c.Done.Finished(places)
}

func (l *local) runCommand(cmd *op.Command) bool {
	w := l.node.testCluster
	w.mu.Lock()
	defer w.mu.Unlock()
	epoch := l.epochs[cmd.Shard].Load()
	if epoch == 0 || l.moving.Load() || l.denied.Load() == cmd.Shard+1 || l.hang.Load() != nil || cmd.Session != nil && w.sessions[cmd.Session.ID] == nil {
		return false
	}
	add := new(quernv1.CounterServiceAddRequest)
	op := &handles.Operation{Method: cmd.Method, Request: add, Reply: &quernv1.CounterServiceAddResponse{}}
	if cmd.Session != nil {
		op.Session = invoke.Session{ID: cmd.Session.ID, Number: cmd.Number}
	}
	err := proto.Unmarshal(cmd.Request, add)
	op.IdempotencyKey = add.GetIdempotencyKey()
	if op.Method != invoke.CounterAdd || err != nil || w.apply(op) != nil {
		return false
	}
	cmd.Reply, _ = proto.MarshalOptions{}.MarshalAppend(cmd.Reply, op.Reply)
	cmd.Node, cmd.Epoch = l.node.name, epoch
	l.added.Add(1)
	return true
}

func (l *local) EndWaits() {}

// This is the cancel function of an operation that has already completed.
func over(bool) {}

var errNotOwner = failure.New(failure.NotOwner, "not here").After(5 * time.Millisecond)

func (l *local) SubmitWait(op *handles.Operation, _ time.Time, done op.Completer) func(bool) {
	l.calls.Add(1)
	if hang := l.hang.Load(); hang != nil {
		*hang <- hung{op, done}
		return nil
	}
	shard := keyspace.Shard(op.Key, shards)
	w := l.node.testCluster
	if l.moving.Load() || l.denied.Load() == shard+1 {
		done.Completed(1, failure.New(failure.Moving, "it moves").After(time.Millisecond))
		return over // like the runtime, return a cancel function even after completion
	}
	w.mu.Lock()
	epoch := l.epochs[shard].Load()
	op.Origin = handles.Origin{Node: l.node.name, Shard: shard, Epoch: epoch}
	if epoch == 0 {
		w.mu.Unlock()
		done.Completed(0, errNotOwner)
		return over
	}
	if op.Method == invoke.LockAcquire {
		if k := w.lock(op.Key); k.held && op.MayWait() {
			p := &parked{op: op, done: done, node: l.node}
			k.queue = append(k.queue, p)
			w.mu.Unlock()
			return func(bool) { w.giveUp(p, epoch) }
		}
	}
	err := w.apply(op)
	w.mu.Unlock()
	if err == nil && op.Method == invoke.LockRelease {
		w.grant(op.Key)
	}
	done.Completed(epoch, err)
	return nil
}

func (w *testCluster) lock(key string) *fakeLock {
	k := w.locks[key]
	if k == nil {
		k = new(fakeLock)
		w.locks[key] = k
	}
	return k
}

func (w *testCluster) giveUp(p *parked, epoch uint64) {
	w.mu.Lock()
	over := p.over
	p.over = true
	w.mu.Unlock()
	if !over {
		p.done.Completed(epoch, failure.New(failure.Canceled, "given up"))
	}
}

func (w *testCluster) waiters(key string) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.lock(key).queue {
		if !p.over {
			n++
		}
	}
	return n
}

func (w *testCluster) grant(key string) {
	for {
		w.mu.Lock()
		k := w.lock(key)
		if k.held || len(k.queue) == 0 {
			w.mu.Unlock()
			return
		}
		p := k.queue[0]
		k.queue = k.queue[1:]
		if p.over {
			w.mu.Unlock()
			continue
		}
		p.over = true
		err := w.apply(p.op)
		w.mu.Unlock()
		p.done.Completed(p.op.Origin.Epoch, err)
	}
}

// apply executes an operation exactly once. w.mu must be held.
func (w *testCluster) apply(op *handles.Operation) error {
	if op.IdempotencyKey != "" {
		id := op.Method.Procedure + op.Key + op.IdempotencyKey
		if kept := w.once[id]; kept != nil {
			proto.Reset(op.Reply)
			proto.Merge(op.Reply, kept)
			return nil
		}
		defer func() { w.once[id] = proto.Clone(op.Reply) }()
	}
	if op.Session.ID != "" {
		s := w.sessions[op.Session.ID]
		if s == nil {
			return failure.New(failure.SessionExpired, "no such session")
		}
		at := op.Session.Number << 1
		if op.Session.Waits {
			at++
		}
		if kept := s[at]; kept != nil {
			proto.Reset(op.Reply)
			proto.Merge(op.Reply, kept)
			return nil
		}
		defer func() { s[at] = proto.Clone(op.Reply) }()
	}
	switch in := op.Request.(type) {
	case *quernv1.CounterServiceAddRequest:
		delta := int64(1)
		if in.Delta != nil {
			delta = in.GetDelta()
		}
		w.add(in.GetKey(), delta)
		out := op.Reply.(*quernv1.CounterServiceAddResponse)
		out.Value, out.Applied = w.counters[in.GetKey()], delta
	case *quernv1.CounterServiceGetRequest:
		op.Reply.(*quernv1.CounterServiceGetResponse).Value = w.counters[in.GetKey()]
	case *quernv1.LockServiceAcquireRequest:
		k := w.lock(in.GetKey())
		if k.held {
			return failure.New(failure.ConditionFailed, "held")
		}
		k.held = true
		op.Reply.(*quernv1.LockServiceAcquireResponse).Token = 7
	case *quernv1.LockServiceReleaseRequest:
		w.lock(in.GetKey()).held = false
	case *quernv1.MapServicePutRequest:
		op.Reply.(*quernv1.MapServicePutResponse).Version = uint64(len(in.GetValue()))
	case *quernv1.TransactionServiceCommitRequest:
		w.add(in.GetKey(), 100)
	default:
		return failure.New(failure.UnknownMethod, "%T", in)
	}
	return nil
}

// applied returns the number of adds that have been applied.
func (w *testCluster) applied() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.adds
}

// add adds delta to a key. w.mu must be held.
func (w *testCluster) add(key string, delta int64) {
	w.adds++
	w.counters[key] += delta
	for c := range w.events[key] {
		select {
		case c <- w.counters[key]:
		default:
		}
	}
}

func (w *testCluster) value(key string) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.counters[key]
}

func (l *local) Watch(ctx context.Context, w *handles.Watch) error {
	testCluster, shard := l.node.testCluster, keyspace.Shard(w.Key, shards)
	c := make(chan int64, 16)
	testCluster.mu.Lock()
	if testCluster.events[w.Key] == nil {
		testCluster.events[w.Key] = make(map[chan int64]struct{})
	}
	testCluster.events[w.Key][c] = struct{}{}
	c <- testCluster.counters[w.Key]
	testCluster.mu.Unlock()
	defer func() {
		testCluster.mu.Lock()
		delete(testCluster.events[w.Key], c)
		testCluster.mu.Unlock()
	}()
	for n := uint64(1); ; n++ {
		testCluster.mu.Lock()
		changed := testCluster.changed
		testCluster.mu.Unlock()
		epoch, ok := l.Serving(shard)
		if !ok {
			return errNotOwner
		}
		w.Origin = handles.Origin{Node: l.node.name, Shard: shard, Epoch: epoch}
		select {
		case value := <-c:
			err := w.Each(invoke.NewEvent(&quernv1.CounterServiceWatchResponse{
				Epoch: epoch, Sequence: n, Event: &quernv1.CounterEvent{Value: value, Found: true},
			}))
			if err != nil {
				return err
			}
		case <-changed:
		case <-ctx.Done():
			return invoke.WatchEnded(ctx)
		}
	}
}

func (l *local) OpenSession(shard uint32, done func(string, uint64, error)) {
	w := l.node.testCluster
	w.mu.Lock()
	epoch := l.epochs[shard].Load()
	w.opened++
	id := fmt.Sprintf("%016d", w.opened)
	if epoch != 0 {
		w.sessions[id] = make(map[uint64]proto.Message)
	}
	w.mu.Unlock()
	if epoch == 0 {
		done("", 0, errNotOwner)
		return
	}
	done(id, epoch, nil)
}

func (l *local) CloseSession(shard uint32, id string, done func(uint64, error)) {
	w := l.node.testCluster
	w.mu.Lock()
	epoch := l.epochs[shard].Load()
	if epoch != 0 {
		delete(w.sessions, id)
	}
	w.mu.Unlock()
	if epoch == 0 {
		done(0, errNotOwner)
		return
	}
	done(epoch, nil)
}
