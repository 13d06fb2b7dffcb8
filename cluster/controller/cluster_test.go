package controller_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

const clusterName = "c"

// testCluster is a cluster of nodes and a FakeConsul in one synctest bubble. The nodes either
// share a store or have one each. A witness observes which shards each node would serve.
type testCluster struct {
	*testing.T

	// checkTTL is how long the authority takes to notice a failed health check. Zero means the default.
	checkTTL time.Duration

	consul *clustertest.FakeConsul
	rng    *rand.Rand
	seed   uint64
	began  time.Time
	shards uint32
	shared bool
	// If this flag is set, nodes keep serving without leases, and check the store before each
	// reply.
	confirms bool
	// If this flag is set, nodes that boot from now on get an empty replica of the store.
	filling bool
	// If this flag is set, nodes that boot from now on behave as in a large cluster, however few
	// they are.
	large bool
	// If this flag is set, nodes that boot from now on have no Config.Peers.
	peerless bool
	// If this flag is set, nodes that boot from now on have a Config.Network.
	monitors bool
	// If this flag is set, the incarnations of the nodes that boot from now on end with zeros.
	alike bool
	// If this flag is set, nodes that boot from now on want all shards on the node that storeLeader names.
	onLeader    bool
	leaderless  bool // no node leads the store
	storeLeader atomic.Pointer[string]
	// If this flag is set, nodes that boot from now on choose epochs by the clock, as real nodes do.
	skipsEpochs bool
	// protocol is the protocol version of the nodes that boot from now on.
	protocol uint32
	// These two fields apply to nodes that boot from now on. They are the features that such a
	// node supports, and the features that the node remembers from the cluster record.
	features, recorded cluster.Features
	store              *rows
	witness            *witness
	log                *slog.Logger
	// lookEvery is how often the witness checks the nodes. The witness also checks them whenever a
	// node starts serving a shard.
	lookEvery time.Duration
	// This function, if set, returns the database servers of the shards as the named node knows them.
	servers func(node string) []int
	// This function, if set, wraps each node's authority.
	authority func(cluster.Authority) cluster.Authority

	boots atomic.Uint64 // gives each node its own seed

	mu    sync.Mutex
	nodes map[cluster.Incarnation]*node
	parts map[string]bool // names of the nodes that are cut off from their peers
	// returned has the time at which a node, by name, last became reachable again.
	returned map[string]time.Time
}

func newTestCluster(t *testing.T, seed uint64, shards uint32, shared bool) *testCluster {
	t.Helper()
	w := &testCluster{
		T: t, consul: clustertest.New(), rng: rand.New(rand.NewPCG(seed, 7)), seed: seed, began: time.Now(),
		shards: shards, shared: shared, protocol: 1, store: newRows(), nodes: make(map[cluster.Incarnation]*node),
		parts: make(map[string]bool), returned: make(map[string]time.Time),
		lookEvery: defaultLookEvery(), log: slog.New(slog.DiscardHandler),
	}
	w.consul.Latency = time.Millisecond
	if testing.Verbose() {
		w.log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelInfo}))
	}
	w.witness = newWitness(w, shards)
	return w
}

// clock reads the clock that all nodes share.
func (w *testCluster) clock() time.Duration { return time.Since(w.began) }

// node represents one incarnation of a node.
type node struct {
	w          *testCluster
	member     cluster.Member
	client     *clustertest.Client
	controller *controller.Controller
	shards     *fakeShards
	store      *rows
	skew       time.Duration
	skewErr    error
	failing    error // the error that the node's store reports
	// These fields are the result of Config.Sick, and the errors of the node's raises and of its writes
	// to the authority's keys.
	sick, raiseErr, writeErr error
	// dialErr is the error of all connections to the node.
	dialErr error

	mu   sync.Mutex
	gate chan struct{} // closed by resume; nil unless paused
	dead bool
}

// boot creates an incarnation of a node without starting it.
func (w *testCluster) boot(name string) *node { w.Helper(); return w.bootAt(name, name+":1") }

// bootAt is like boot, with the address that the node advertises.
func (w *testCluster) bootAt(name, addr string) *node {
	w.Helper()
	n := &node{w: w, client: w.consul.Connect(clusterName, w.checkTTL), store: w.store, member: cluster.Member{
		Name: name, Incarnation: cluster.NewIncarnation(), Addr: addr, Protocol: w.protocol, Features: w.features, OnLeader: w.onLeader,
	}}
	if w.alike {
		clear(n.member.Incarnation[8:])
	}
	if !w.shared {
		n.store = newRows()
	}
	n.shards = &fakeShards{n: n, served: make(map[uint32]controller.Serving), last: make(map[uint32]uint64), confirmed: make(map[uint32]bool), frozen: make(map[uint32]bool)}
	cfg := controller.Config{
		Authority: readOnly{n.client, n}, Member: n.member, Record: cluster.Record{Shards: w.shards, Protocol: w.protocol, Features: w.recorded},
		Baseline: w.recorded, Release: release,
		Store: ownStore{n.store, n}, Shards: n.shards, Peers: peers{n}, Shared: w.shared, Witness: w.confirms, Clock: n.clock,
		Copies:     copies{n},
		Filling:    w.filling,
		Seed:       w.seed<<16 + w.boots.Add(1),
		Failing:    func() error { n.mu.Lock(); defer n.mu.Unlock(); return n.failing },
		LeftBehind: func() bool { return errors.Is(n.fault(&n.failing), errCutOff) },
		Suspects:   n.suspects,
		Sick:       func() error { return n.fault(&n.sick) },
		Well:       peers{n}.well,
		Skew: func(context.Context) (time.Duration, error) {
			n.mu.Lock()
			defer n.mu.Unlock()
			return n.skew, n.skewErr
		},
		Logger: w.log.With(slog.String("node", name)),
	}
	if w.shared {
		cfg.Copies = nil
	}
	if w.skipsEpochs {
		cfg.NextEpoch = func(found uint64) uint64 { return found + 1 + uint64(w.clock()/time.Second) }
	}
	if w.servers != nil {
		cfg.Servers = func() []int { return w.servers(name) }
	}
	if w.onLeader && !w.leaderless {
		cfg.StoreLeader = w.leadsStore
	}
	if w.monitors {
		cfg.Network = peers{n}
	}
	if w.peerless {
		cfg.Peers = nil
	}
	if w.authority != nil {
		cfg.Authority = w.authority(n.client)
	}
	ctl, err := controller.New(cfg)
	if err != nil {
		w.Fatal(err)
	}
	n.controller = ctl
	if w.large {
		ctl.AlwaysLarge()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[n.member.Incarnation] = n
	return n
}

// start boots and starts a node, and returns once the node has joined.
func (w *testCluster) start(name string) *node {
	w.Helper()
	n := w.boot(name)
	if err := n.controller.Start(w.Context()); err != nil {
		w.Fatalf("start of %s: %v", name, err)
	}
	return n
}

// clock returns the time. While the node is paused, calls to clock block.
func (n *node) clock() time.Duration {
	for {
		n.mu.Lock()
		gate := n.gate
		n.mu.Unlock()
		if gate == nil {
			return n.w.clock()
		}
		<-gate
	}
}

// pause freezes the node, as SIGSTOP does to a process.
func (n *node) pause() {
	n.mu.Lock()
	if n.gate == nil {
		n.gate = make(chan struct{})
	}
	n.mu.Unlock()
	n.client.Stall()
}

func (n *node) resume() {
	n.mu.Lock()
	if n.gate != nil {
		close(n.gate)
		n.gate = nil
	}
	n.mu.Unlock()
	n.w.mu.Lock()
	n.w.returned[n.member.Name] = time.Now()
	n.w.mu.Unlock()
	n.client.Resume()
}

func (n *node) setSkew(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.skew = d
}

// failSkew makes the measurements of the clock fail with err, unless it is nil.
func (n *node) failSkew(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.skewErr = err
}

// kill stops the node without notifying anyone.
func (n *node) kill() {
	n.mu.Lock()
	n.dead = true
	n.mu.Unlock()
	n.client.Cut()
	n.client.Resume()
	n.resume()
	n.shards.die()
	_ = n.controller.Close(context.Background())
}

// leave stops the node gracefully.
func (n *node) leave(ctx context.Context) error {
	err := n.controller.Leave(ctx)
	n.mu.Lock()
	n.dead = true
	n.mu.Unlock()
	return err
}

func (n *node) reachable() (alive bool, gate chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.dead, n.gate
}

// peers lets a node reach the other nodes without a network.
type peers struct{ n *node }

var errNoPeer = errors.New("no such peer")

func (p peers) to(ctx context.Context, m cluster.Member) (*node, error) {
	w := p.n.w
	w.mu.Lock()
	other, cut := w.nodes[m.Incarnation], w.parts[m.Name] || w.parts[p.n.member.Name]
	w.mu.Unlock()
	if other == nil {
		return nil, errNoPeer
	}
	if err := other.fault(&other.dialErr); err != nil {
		return nil, err
	}
	alive, gate := other.reachable()
	switch {
	case !alive:
		return nil, errNoPeer
	case gate != nil || cut:
		<-ctx.Done()
		return nil, ctx.Err()
	}
	pass(time.Millisecond)
	return other, nil
}

func (p peers) Offer(ctx context.Context, to cluster.Member, from cluster.Incarnation, offers []controller.Offer) error {
	other, err := p.to(ctx, to)
	if err != nil {
		return err
	}
	return other.controller.Offered(from, offers)
}

func (p peers) Highest(ctx context.Context, of cluster.Member, asks cluster.Incarnation, shards []uint32) ([]uint64, error) {
	other, err := p.to(ctx, of)
	if errors.Is(err, errNoPeer) && p.n.w.replaced(of) {
		return nil, controller.ErrReplaced
	}
	if err != nil {
		return nil, err
	}
	return other.controller.Highest(asks, shards), nil
}

// replaced reports whether another process of the same node listens on a member's address.
func (w *testCluster) replaced(m cluster.Member) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if alive, _ := n.reachable(); alive && n.member.Name == m.Name && n.member.Addr == m.Addr && n.member.Incarnation != m.Incarnation {
			return true
		}
	}
	return false
}

func (p peers) Serves(ctx context.Context, of cluster.Member) (bool, error) {
	other, err := p.to(ctx, of)
	if err != nil {
		return false, err
	}
	return other.count() > 0, nil
}

// rows is a fake store, which either is shared by all nodes or belongs to a single node.
type rows struct {
	mu     sync.Mutex
	epochs map[uint32]uint64
	by     map[uint32]cluster.Incarnation
	// The first map records, for each shard, which node last served the states in this store. The
	// second holds the copies that arrived for a move.
	written  map[uint32]lastServed
	received map[uint32]received
	// This is the number of copies that were installed in this store.
	installed int
}

type received struct {
	handoff cluster.HandoffID
	states  lastServed
}

func newRows() *rows {
	return &rows{epochs: map[uint32]uint64{}, by: map[uint32]cluster.Incarnation{}, written: map[uint32]lastServed{}, received: map[uint32]received{}}
}

func (r *rows) Raise(_ context.Context, requests []controller.EpochRaise) ([]controller.EpochRaised, error) {
	pass(time.Millisecond)
	return r.raise(requests), nil
}

func (r *rows) raise(requests []controller.EpochRaise) []controller.EpochRaised {
	r.mu.Lock()
	defer r.mu.Unlock()
	raised := make([]controller.EpochRaised, len(requests))
	for i, q := range requests {
		was := r.epochs[q.Shard]
		ok := was < q.Epoch
		if q.From != 0 {
			ok = was == q.From || was == q.Epoch && r.by[q.Shard] == q.Incarnation
		}
		if ok {
			r.epochs[q.Shard], r.by[q.Shard] = q.Epoch, q.Incarnation
		}
		raised[i] = controller.EpochRaised{OK: ok, Epoch: r.epochs[q.Shard]}
	}
	return raised
}

// cas increments a shard's epoch if the epoch has the expected value, as the runtime does after a
// commit with an unknown outcome.
func (r *rows) cas(shard uint32, from uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.epochs[shard] != from {
		return false
	}
	r.epochs[shard]++
	return true
}

// This method reports whether a shard still has the given epoch, or a higher epoch that the given
// incarnation has written.
func (r *rows) has(shard uint32, epoch uint64, by cluster.Incarnation) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.epochs[shard] == epoch || r.epochs[shard] > epoch && r.by[shard] == by
}

func (r *rows) Written(shard uint32) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.written[shard].epoch
}

func (r *rows) Empty(shard uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.written, shard)
}

// copies implements controller.Copies. It copies no real states, only the information about
// which node last wrote the states.
type copies struct{ n *node }

type statesCopy struct {
	n  *node
	to cluster.Member
	o  controller.Offer
}

func (c copies) Begin(to cluster.Member, _ cluster.Incarnation, o controller.Offer) controller.Copy {
	return statesCopy{c.n, to, o}
}

func (c copies) Install(shard uint32, handoff cluster.HandoffID) (int64, bool) {
	r := c.n.store
	r.mu.Lock()
	defer r.mu.Unlock()
	got, ok := r.received[shard]
	if ok = ok && got.handoff == handoff; ok {
		r.written[shard] = got.states
		r.installed++
	}
	delete(r.received, shard)
	return 0, ok
}

func (s statesCopy) Send(ctx context.Context, frozen bool) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	to, err := peers{s.n}.to(ctx, s.to)
	if err != nil || !frozen {
		return err
	}
	s.n.store.mu.Lock()
	states := s.n.store.written[s.o.Shard]
	s.n.store.mu.Unlock()
	to.store.mu.Lock()
	defer to.store.mu.Unlock()
	to.store.received[s.o.Shard] = received{s.o.Handoff, states}
	return nil
}

func (statesCopy) Close() {}

// fakeShards is a runtime that handles no calls, but tracks the shards for which a real runtime
// would reply.
type fakeShards struct {
	n      *node
	mu     sync.Mutex
	dead   bool
	served map[uint32]controller.Serving
	last   map[uint32]uint64
	// This map marks the shards that are served without a lease.
	confirmed map[uint32]bool
	// This is how long a drain takes.
	drains time.Duration
	// These shards drain without that delay.
	done map[uint32]bool
	// These shards are draining or drained.
	frozen map[uint32]bool
}

func (f *fakeShards) Serve(s controller.Serving) {
	f.n.w.witness.serves(f.n, s)
	f.mu.Lock()
	// The runtime never serves under an epoch that it has already used.
	if !f.dead && s.Epoch > f.last[s.Shard] {
		f.served[s.Shard], f.last[s.Shard], f.confirmed[s.Shard] = s, s.Epoch, false
		delete(f.frozen, s.Shard)
	}
	f.mu.Unlock()
	f.n.w.witness.check(s.Shard)
}

func (f *fakeShards) Extend(shards []uint32, until time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, shard := range shards {
		if s, ok := f.served[shard]; ok {
			s.Until = max(s.Until, until)
			f.served[shard] = s
		}
	}
}

func (f *fakeShards) Confirm(shard uint32, epoch uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if s, ok := f.served[shard]; ok && epoch <= s.Epoch { // the runtime may have raised the epoch itself
		f.confirmed[shard] = true
	}
}

func (f *fakeShards) Stop(shard uint32, epoch uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if s, ok := f.served[shard]; ok && s.Epoch == epoch {
		delete(f.served, shard)
	}
}

func (f *fakeShards) Drain(ctx context.Context, shard uint32, epoch uint64) error {
	f.mu.Lock()
	took := f.drains
	if f.done[shard] {
		took = 0
	}
	if s, ok := f.served[shard]; ok && s.Epoch >= epoch {
		f.frozen[shard] = true
	}
	f.mu.Unlock()
	if took > 0 {
		timer := time.NewTimer(took)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			f.Resume(shard, epoch)
			return ctx.Err()
		}
	}
	return nil
}

func (f *fakeShards) EndTasks() bool { return true }

func (f *fakeShards) Resume(shard uint32, _ uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.frozen, shard)
}

func (f *fakeShards) die() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dead = true
	clear(f.served)
}

// answers reports whether the node would reply for a shard at the given time, and under which
// epoch.
func (f *fakeShards) answers(shard uint32, at time.Duration) (uint64, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.answersLocked(shard, at)
}

// answersLocked is like the method above, but the caller must hold mu.
func (f *fakeShards) answersLocked(shard uint32, at time.Duration) (uint64, bool) {
	s, ok := f.served[shard]
	ok = ok && !f.frozen[shard]
	if ok && f.n.w.confirms && (f.confirmed[shard] || at >= s.Until) {
		return s.Epoch, f.n.store.has(shard, s.Epoch, f.n.member.Incarnation)
	}
	return s.Epoch, ok && at < s.Until
}

// reraise raises the epoch of a served shard, as the runtime does.
func (f *fakeShards) reraise(shard uint32) {
	f.mu.Lock()
	s, ok := f.served[shard]
	f.mu.Unlock()
	if !ok || !f.n.store.cas(shard, s.Epoch) {
		return
	}
	f.mu.Lock()
	if now, still := f.served[shard]; still && now.Epoch == s.Epoch {
		now.Epoch++
		f.served[shard] = now
	}
	f.last[shard] = max(f.last[shard], s.Epoch+1)
	f.mu.Unlock()
	f.n.w.witness.rose(f.n, shard, s.Epoch+1)
	f.n.controller.EpochBumped(shard, s.Epoch+1)
}

// A witness repeatedly checks all nodes against the shared clock.
type witness struct {
	w    *testCluster
	mu   sync.Mutex
	all  []uint32
	last []lastServed
	// This slice holds the time at which each shard was last served.
	silent []time.Duration
	// This is the longest time that a shard was unserved since the last call to testCluster.gap.
	longest time.Duration
	wrong   string
	served  int
	// The first number is how often a shard started with its latest states. The second is how
	// often a shard that had been served before started without any states.
	kept, lost int
	// This flag disables the check that epochs increase.
	forgets bool
}

type lastServed struct {
	epoch uint64
	by    cluster.Incarnation
}

func newWitness(w *testCluster, shards uint32) *witness {
	v := &witness{w: w, last: make([]lastServed, shards), silent: make([]time.Duration, shards)}
	for shard := range shards {
		v.all = append(v.all, shard)
	}
	return v
}

func (v *witness) fail(format string, args ...any) {
	if v.wrong == "" {
		v.wrong = fmt.Sprintf("%v ", v.w.clock()) + fmt.Sprintf(format, args...)
	}
}

// askingTime is how long before it serves a shard a node may have asked its peers about that shard.
const askingTime = 600 * time.Millisecond

// known returns the highest epoch of a shard that is known to n, or to a live member that n could reach for
// all of askingTime. It ignores the epochs that n itself wrote.
func (w *testCluster) known(n *node, shard uint32) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	connected := func(name string) bool { return !w.parts[name] && time.Since(w.returned[name]) > askingTime }
	known := n.controller.Highest(n.member.Incarnation, []uint32{shard})[0]
	for _, m := range n.controller.View().Members {
		other := w.nodes[m.Incarnation]
		if other == nil || !m.Passing {
			continue
		}
		if alive, gate := other.reachable(); alive && gate == nil && connected(n.member.Name) && connected(m.Name) {
			known = max(known, other.controller.Highest(n.member.Incarnation, []uint32{shard})[0])
		}
	}
	return known
}

// serves records that a node starts serving a shard under an epoch.
func (v *witness) serves(n *node, s controller.Serving) {
	known := v.w.known(n, s.Shard)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.served++
	last := &v.last[s.Shard]
	// The same node may serve under the same epoch twice, because the runtime may have raised the
	// epoch just as the controller was about to do so.
	if !v.forgets && (s.Epoch < last.epoch || s.Epoch == last.epoch && last.by != n.member.Incarnation) {
		v.fail("%s serves %d#%d after #%d", n.member.Name, s.Shard, s.Epoch, last.epoch)
	}
	was := *last
	*last = lastServed{s.Epoch, n.member.Incarnation}
	n.store.mu.Lock()
	defer n.store.mu.Unlock()
	if !n.w.shared {
		// The store must hold the shard's latest states. Older states are acceptable only if no
		// reachable node knows that newer states exist. No node can tell that states with a lower
		// epoch are newer. Such states occur only after the authority has lost data.
		switch written := n.store.written[s.Shard]; {
		case written.epoch == 0 && was.epoch != 0:
			v.lost++
		case written.epoch == 0:
		case written == was:
			v.kept++
		case known >= max(was.epoch, written.epoch):
			v.fail("%s serves %d#%d with states of #%d, and %d was served under #%d meanwhile", n.member.Name, s.Shard, s.Epoch, written.epoch, s.Shard, was.epoch)
		}
		n.store.written[s.Shard] = *last
	} else {
		if row := n.store.epochs[s.Shard]; row < s.Epoch {
			v.fail("%s serves %d#%d, the store has #%d", n.member.Name, s.Shard, s.Epoch, row)
		}
	}
}

func (v *witness) rose(n *node, shard uint32, epoch uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if last := &v.last[shard]; last.by == n.member.Incarnation {
		last.epoch = max(last.epoch, epoch)
	}
}

// check verifies that no shard is served by two nodes. It also records how long shards go
// unserved.
func (v *witness) check(shards ...uint32) {
	v.w.mu.Lock()
	nodes := make([]*node, 0, len(v.w.nodes))
	for _, n := range v.w.nodes {
		nodes = append(nodes, n)
	}
	v.w.mu.Unlock()
	now := v.w.clock()
	v.mu.Lock()
	defer v.mu.Unlock()
	if shards == nil {
		shards = v.all
	}
	for _, n := range nodes {
		n.shards.mu.Lock()
		defer n.shards.mu.Unlock()
	}
	for _, shard := range shards {
		var by *node
		for _, n := range nodes {
			if _, ok := n.shards.answersLocked(shard, now); ok {
				if by != nil {
					v.fail("shard %d is answered for by %s and by %s", shard, by.member.Name, n.member.Name)
				}
				by = n
			}
		}
		if by != nil {
			v.silent[shard] = now
		} else {
			v.longest = max(v.longest, now-v.silent[shard])
		}
	}
}

// pass lets time pass.
func pass(d time.Duration) {
	time.Sleep(d)
}

// run lets time pass while the witness checks the nodes.
func (w *testCluster) run(d time.Duration) {
	w.Helper()
	for end := w.clock() + d; w.clock() < end; {
		pass(w.lookEvery)
		w.witness.check()
		w.fence()
	}
	w.witness.mu.Lock()
	defer w.witness.mu.Unlock()
	if w.witness.wrong != "" {
		w.Fatal(w.witness.wrong)
	}
}

// fence finds the nodes that still serve a shard without a lease although another node has
// taken the shard over. It tells those nodes that they are fenced.
func (w *testCluster) fence() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if alive, gate := n.reachable(); alive && gate == nil {
			n.shards.fence()
		}
	}
}

func (f *fakeShards) fence() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for shard, s := range f.served {
		if (f.confirmed[shard] || f.n.w.confirms && f.n.w.clock() >= s.Until) && !f.n.store.has(shard, s.Epoch, f.n.member.Incarnation) {
			delete(f.served, shard)
			f.n.controller.Fenced(shard, s.Epoch, 0)
		}
	}
}

// gap returns the longest time that a shard was unserved since the method was last called.
func (w *testCluster) gap() time.Duration {
	v := w.witness
	v.mu.Lock()
	defer v.mu.Unlock()
	longest := v.longest
	v.longest = 0
	for shard := range v.silent {
		v.silent[shard] = w.clock()
	}
	return longest
}

// unserved returns the number of shards that no node serves.
func (w *testCluster) unserved() int {
	v := w.witness
	v.check()
	v.mu.Lock()
	defer v.mu.Unlock()
	n := 0
	for _, at := range v.silent {
		if at != w.clock() {
			n++
		}
	}
	return n
}

// settle waits until the given nodes serve all shards, evenly distributed.
func (w *testCluster) settle(bound time.Duration, nodes ...*node) {
	w.Helper()
	for end := w.clock() + bound; ; w.run(50 * time.Millisecond) {
		counts, even := make([]int, len(nodes)), w.unserved() == 0
		for i, n := range nodes {
			counts[i] = n.count()
			share := int(w.shards) / len(nodes)
			even = even && (counts[i] == share || counts[i] == share+1)
		}
		if even {
			return
		}
		if w.clock() > end {
			w.Fatalf("after %v the nodes serve %v, and %d shards are not served", bound, counts, w.unserved())
		}
	}
}

// count returns the number of shards that the node serves.
func (n *node) count() int {
	count := 0
	for shard := range n.w.shards {
		if _, ok := n.shards.answers(shard, n.w.clock()); ok {
			count++
		}
	}
	return count
}

// end closes all nodes.
func (w *testCluster) end() {
	w.mu.Lock()
	nodes := make([]*node, 0, len(w.nodes))
	for _, n := range w.nodes {
		nodes = append(nodes, n)
	}
	w.mu.Unlock()
	w.consul.Resume()
	w.consul.Start()
	for _, n := range nodes {
		n.resume()
		_ = n.controller.Close(context.Background())
	}
}

// defaultLookEvery is longer with the race detector, which otherwise spends most of its time in the witness.
func defaultLookEvery() time.Duration {
	if tier.Race {
		return 20 * time.Millisecond
	}
	return 5 * time.Millisecond
}
