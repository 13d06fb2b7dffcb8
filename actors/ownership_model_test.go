package actors_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// newStore returns one runtime's view of the shared store. It injects delays, and reports the outcome
// of some commits as unknown.
func (w *leasedCluster) newStore(shared storage.Store) faultstore.Witness {
	store := faultstore.Witness{Store: faultstore.WrapAs(shared, w.rules.durable)}
	store.OnCommit(func(call faultstore.Commit) []storage.Verdict { return w.onCommit(shared, call) })
	store.OnRead(w.onRead)
	store.OnRaise(w.onRaise)
	store.OnConfirm(w.onConfirm)
	return store
}

// onCommit applies the batches between two random delays. A batch whose outcome is unknown may be
// written much later.
func (w *leasedCluster) onCommit(shared storage.Store, call faultstore.Commit) []storage.Verdict {
	verdicts := make([]storage.Verdict, len(call.Batches))
	w.dawdle(20 * time.Millisecond)
	for i, b := range call.Batches {
		if w.rules.unfenced {
			if row, err := shared.Raise(call.Context, []storage.Raise{{Shard: b.Shard, Epoch: 1}}); err == nil {
				b.Epoch = row[0].Epoch
			}
		}
		switch n := w.n(100); {
		case n >= 6 || !w.rules.durable:
			verdicts[i] = call.Write(b)[0]
		case n >= 4:
			verdicts[i] = storage.Verdict{Status: storage.Refused, Err: errBroken}
		default:
			if n >= 1 {
				w.land(shared, b, n == 1)
			}
			verdicts[i] = storage.Verdict{Status: storage.Unclear, Err: errBroken}
		}
	}
	w.dawdle(20 * time.Millisecond)
	return verdicts
}

// land writes a batch whose outcome was reported as unknown. If its last argument is true,
// the write happens after a delay.
func (w *leasedCluster) land(store storage.Store, b storage.Batch, late bool) {
	if !late {
		store.Commit(context.Background(), []storage.Batch{b})
		return
	}
	records := make([]storage.Record, len(b.Records)) // copy, because the runtime reuses the batch
	for i, r := range b.Records {
		records[i] = storage.Record{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value), Delete: r.Delete}
	}
	b.Records = records
	w.landing.Go(func() {
		time.Sleep(time.Duration(w.n(int(100 * time.Millisecond))))
		store.Commit(context.Background(), []storage.Batch{b})
	})
}

func (w *leasedCluster) onRead(call faultstore.Read) error {
	w.dawdle(5 * time.Millisecond)
	err := call.Do()
	w.dawdle(5 * time.Millisecond)
	return err
}

func (w *leasedCluster) onRaise(call faultstore.Raise) ([]storage.Raised, error) {
	w.dawdle(10 * time.Millisecond)
	if w.n(10) == 0 {
		return nil, errBroken
	}
	return call.Do()
}

func (w *leasedCluster) onConfirm(call faultstore.Confirm) []storage.Verdict {
	w.dawdle(10 * time.Millisecond)
	verdicts := call.Do()
	for i := range verdicts {
		switch {
		case w.n(20) == 0:
			verdicts[i] = storage.Verdict{Status: storage.Refused, Err: errBroken}
		case w.rules.unasked:
			verdicts[i] = storage.Verdict{}
		}
	}
	w.dawdle(10 * time.Millisecond)
	return verdicts
}

// rules selects which safeguards are enabled and which faults occur.
type rules struct {
	durable  bool
	blind    bool // the runtimes ignore the end of their leases
	unfenced bool // the store accepts commits with any epoch
	lapses   bool // leases are never revoked, and only expire
	confirms bool // a node without a lease asks the store to confirm its epoch
	unasked  bool // the store confirms any epoch
	nodes    int

	// These fields turn off checks that are expected to fail if a safeguard is disabled.
	lenient   bool // do not check which node replies
	uncounted bool // do not check which writes are applied
}

// leasedCluster is a set of runtimes that pass the leases of shards back and forth. Its clients
// retry until they get a result.
type leasedCluster struct {
	t     *testing.T
	rules rules
	start time.Time
	nodes []*rig

	mu      sync.Mutex
	rand    *rand.Rand
	terms   [][]leaseTerm // by shard
	highest []uint64      // the highest epoch in any reply, by shard
	seen    map[string]int64
	values  map[string]map[int64]bool // the values that adds have returned, by key
	loose   map[string]*looseCount    // outcomes of the adds that have no idempotency key
	problem error
	// batched is the number of operations that ran in batches.
	batched int
	// unanswered holds the commands of batches that have not returned yet.
	unanswered map[*op.Command]*pendingCommand

	landing sync.WaitGroup
}

// pendingCommand describes a command that has been submitted in a batch.
type pendingCommand struct {
	node  int
	shard uint32
	begun uint64 // see leasedCluster.replied
	// drained is set if the command ran before a drain that began under a valid lease. Its reply may
	// then be sent after the end of that lease.
	drained bool
}

// looseCount counts the outcomes of adds that cannot be retried.
type looseCount struct{ acked, perhaps int64 }

// leaseTerm records which node may serve a shard, and until when.
type leaseTerm struct {
	node  int
	first uint64 // the first epoch of the term
	until time.Duration
}

const worldShards = 4

func (w *leasedCluster) now() time.Duration { return time.Since(w.start) }

func (w *leasedCluster) n(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rand.IntN(n)
}

func (w *leasedCluster) dawdle(most time.Duration) {
	if w.n(3) > 0 {
		time.Sleep(time.Duration(w.n(int(most))))
	}
}

func (w *leasedCluster) fail(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.problem == nil {
		w.problem = fmt.Errorf("at %v: "+format, append([]any{w.now()}, args...)...)
	}
}

// clock is the lease clock of the nodes. The clock occasionally pauses the node just before the
// node reads the time.
func (w *leasedCluster) clock() time.Duration {
	if w.n(20) == 0 {
		w.dawdle(300 * time.Millisecond)
	}
	return w.now()
}

// grant records a new lease term for a shard.
func (w *leasedCluster) grant(shard uint32, t leaseTerm) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.terms[shard] = append(w.terms[shard], t)
}

// prolong changes the end of a shard's latest lease term.
func (w *leasedCluster) prolong(shard uint32, until time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.terms[shard][len(w.terms[shard])-1].until = until
}

// granted reports whether a node may serve a shard now.
func (w *leasedCluster) granted(shard uint32, node int, epoch uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range slices.Backward(w.terms[shard]) {
		if t.node == node && t.first <= epoch {
			return w.now() <= t.until
		}
	}
	return false
}

// rule repeatedly leases a shard to a random node, until ctx ends.
func (w *leasedCluster) rule(ctx context.Context, shard uint32) {
	epoch, last := uint64(0), -1
	for ctx.Err() == nil {
		node := w.n(len(w.nodes))
		r := w.nodes[node]
		raise := storage.Raise{Shard: shard, Epoch: epoch + 1, Incarnation: [16]byte{byte(node + 1)}}
		if w.rules.confirms && node == last {
			raise.From = epoch // the node has kept serving, and keeps its activation
		}
		raised, err := r.Raise(ctx, []storage.Raise{raise})
		last = node
		if err != nil || !raised[0].OK {
			if last = -1; err == nil {
				epoch = raised[0].Epoch
			}
			w.dawdle(10 * time.Millisecond)
			continue
		}
		epoch = raised[0].Epoch
		until := w.now() + time.Duration(w.n(int(400*time.Millisecond)))
		w.grant(shard, leaseTerm{node, epoch, until})
		r.Serve(actors.Lease{Shard: shard, Epoch: epoch, Time: raised[0].Time, Until: until})
		for range w.n(5) {
			w.dawdle(100 * time.Millisecond)
			if w.now() >= until {
				break
			}
			until += time.Duration(w.n(int(200 * time.Millisecond)))
			w.prolong(shard, until)
			r.Extend([]uint32{shard}, until)
		}
		w.end(ctx, r, shard, epoch, until)
	}
}

// end ends a lease term in a random way: by expiry, by a drain or by revocation.
func (w *leasedCluster) end(ctx context.Context, r *rig, shard uint32, epoch uint64, until time.Duration) {
	defer func() { w.prolong(shard, min(until, w.now())) }()
	ways := 3
	if w.rules.lapses {
		ways = 1
	}
	switch w.n(ways) {
	case 0:
		time.Sleep(max(0, until-w.now()))
		if w.rules.durable {
			return // the next owner starts serving without this node being told
		}
	case 1:
		w.drain(ctx, r, shard, epoch)
		if w.n(2) == 0 {
			r.Resume(shard, epoch)
			w.dawdle(100 * time.Millisecond)
		}
	default:
	}
	r.Revoke(shard, epoch)
	if !w.rules.durable && len(w.nodes) > 1 {
		_ = r.Drain(ctx, shard, epoch) // only waits for the term's last commit
	}
}

// drain prepares a shard for its next owner, with a random timeout.
func (w *leasedCluster) drain(ctx context.Context, r *rig, shard uint32, epoch uint64) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(w.n(int(100*time.Millisecond))))
	defer cancel()
	node := slices.Index(w.nodes, r)
	leased := w.granted(shard, node, epoch)
	if r.Drain(ctx, shard, epoch) != nil || !leased { // after an error, the shard keeps serving
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for cmd, p := range w.unanswered {
		if p.node == node && p.shard == shard && cmd.Epoch >= epoch { // a command gets its epoch when it runs
			p.drained = true
		}
	}
}

// replied checks that a node was allowed to send a reply. Its last epoch argument is the
// highest epoch that had been seen for the shard when the operation started. The argument "drained"
// is as in pendingCommand.
func (w *leasedCluster) replied(node int, shard uint32, epoch, begun uint64, drained bool) {
	if !w.rules.lenient && !w.rules.confirms && !drained && !w.granted(shard, node, epoch) {
		w.fail("node %d answered for shard %d under epoch %d without a lease", node, shard, epoch)
	}
	if !w.rules.lenient && epoch < begun {
		w.fail("shard %d was answered under epoch %d after one under %d", shard, epoch, begun)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.highest[shard] = max(w.highest[shard], epoch)
}

func (w *leasedCluster) heard(shard uint32) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.highest[shard]
}

// clusterEnd checks a reply at the moment when the reply leaves the shard. Checking the reply in
// the caller would be too late, because a caller that is running other callers' turns may receive
// its own reply much later.
type clusterEnd struct {
	w     *leasedCluster
	node  int
	shard uint32
	begun uint64
	done  chan error
}

// Completed implements op.Completer.
func (e clusterEnd) Completed(epoch uint64, err error) {
	if err == nil {
		e.w.replied(e.node, e.shard, epoch, e.begun, false)
	}
	e.done <- err
}

// op runs one operation on a random node.
func (w *leasedCluster) op(key, once string) (value int64, err error) {
	node := w.n(len(w.nodes))
	r := w.nodes[node]
	shard := r.shardOf(key)
	begun := w.heard(shard)
	w.mu.Lock()
	least := w.seen[key]
	w.mu.Unlock()
	of := actors.Operation{Kind: "counter", Key: key, IdempotencyKey: once}
	var got interface{ GetValue() int64 }
	if once == "" {
		reply := &quernv1.CounterServiceGetResponse{}
		of.Method = "get"
		of.Command = &quernv1.CounterServiceGetRequest{Key: key}
		of.Reply = reply
		got = reply
	} else {
		reply := &quernv1.CounterServiceAddResponse{}
		of.Method = "add"
		of.Command = &quernv1.CounterServiceAddRequest{Key: key}
		of.Reply = reply
		got = reply
	}
	end := clusterEnd{w, node, shard, begun, make(chan error, 1)}
	r.Submit(shard, &of, time.Time{}, end)
	if err = <-end.done; err != nil {
		return 0, err
	}
	value = got.GetValue()
	w.mu.Lock()
	defer w.mu.Unlock()
	if value < least && once == "" && !w.rules.lenient && !w.rules.uncounted && w.problem == nil {
		w.problem = fmt.Errorf("%s was read as %d after %d", key, value, least)
	}
	w.seen[key] = max(w.seen[key], value)
	return value, nil
}

// clusterFinish checks the replies of a batch at the moment when they leave the runtime.
type clusterFinish struct {
	finishes

	w    *leasedCluster
	list []op.Command
}

// Finished implements op.Finisher.
func (f clusterFinish) Finished(places []uint32) {
	for _, place := range places {
		cmd := &f.list[place]
		f.w.mu.Lock()
		p := f.w.unanswered[cmd]
		delete(f.w.unanswered, cmd)
		f.w.mu.Unlock()
		if !cmd.Left && cmd.Err == nil {
			f.w.replied(p.node, p.shard, cmd.Epoch, p.begun, p.drained)
		}
	}
	f.finishes.Finished(places)
}

// together runs reads and adds on several shards in one batch, as a stream does. It skips the
// commands that the batch leaves.
func (w *leasedCluster) together() {
	node := w.n(len(w.nodes))
	b := &batcher{rig: w.nodes[node]}
	var (
		all   []*command
		begun []uint64
	)
	for range 1 + w.n(3) {
		key := "key-" + strconv.Itoa(w.n(8))
		all = append(all, commandGet(key), commandAdd("{"+key+"}loose", 1))
		begun = append(begun, w.heard(b.shardOf(key)), w.heard(b.shardOf(key)))
	}
	c, done := b.batch(invoke.Session{}, all), make(finishes, len(all))
	c.Done = clusterFinish{done, w, c.List}
	w.mu.Lock()
	seen := maps.Clone(w.seen)
	for i := range c.List {
		w.unanswered[&c.List[i]] = &pendingCommand{node: node, shard: c.List[i].Shard, begun: begun[i]}
	}
	w.mu.Unlock()
	b.SubmitCommands(c, placesOf(c))
	done.next(len(all))
	take(c, all)
	for _, one := range all {
		if one.left {
			_, _ = w.op(one.key, "") // makes the grain resident for next time
			continue
		}
		if !one.method.Write && one.value() < seen[one.key] && !w.rules.lenient && !w.rules.uncounted {
			w.fail("%s was read in a batch as %d after %d", one.key, one.value(), seen[one.key])
		}
		w.mu.Lock()
		w.batched++
		switch {
		case !one.method.Write:
		case one.err == nil:
			w.count(one.key).acked++
		case reasonOf(one.err) == failure.OutcomeUnknown:
			w.count(one.key).perhaps++
		}
		w.mu.Unlock()
	}
}

func (w *leasedCluster) count(key string) *looseCount {
	if w.loose[key] == nil {
		w.loose[key] = new(looseCount)
	}
	return w.loose[key]
}

// client simulates a client that adds to random keys, and retries each add until it is
// acknowledged.
func (w *leasedCluster) client(id, adds int) {
	for i := range adds {
		w.together()
		key := "key-" + strconv.Itoa(w.n(8))
		once := strconv.Itoa(id) + "/" + strconv.Itoa(i)
		for {
			value, err := w.op(key, once)
			if err == nil {
				w.mu.Lock()
				if w.values[key] == nil {
					w.values[key] = make(map[int64]bool)
				}
				if w.values[key][value] && !w.rules.uncounted && w.problem == nil {
					w.problem = fmt.Errorf("two Adds to %s were answered with %d", key, value)
				}
				w.values[key][value] = true
				w.mu.Unlock()
				break
			}
			if _, known := errors.AsType[*failure.Error](err); !known {
				w.fail("%v", err)
				return
			}
			w.dawdle(20 * time.Millisecond)
		}
		if _, err := w.op(key, ""); err != nil {
			w.dawdle(10 * time.Millisecond)
		}
	}
}

// runLeasedCluster runs one simulation and returns the first violation that it finds.
func runLeasedCluster(t *testing.T, seed uint64, rules rules) (problem error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &leasedCluster{
			t: t, rules: rules, start: time.Now(), rand: rand.New(rand.NewPCG(seed, 1)), terms: make([][]leaseTerm, worldShards),
			highest: make([]uint64, worldShards), seen: make(map[string]int64), values: make(map[string]map[int64]bool),
			loose: make(map[string]*looseCount), unanswered: make(map[*op.Command]*pendingCommand),
		}
		shared := memory.New(worldShards)
		for i := range rules.nodes {
			store := w.newStore(shared)
			cfg := actors.Config{
				Store: store, Kinds: []actors.Kind{counter.Kind{}}, Leased: true, Clock: w.clock, Incarnation: [16]byte{byte(i + 1)},
			}
			if rules.confirms {
				cfg.Witness = store
			}
			rt, err := actors.New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			if rules.blind {
				rt.IgnoreLeaseEnd()
			}
			if err := rt.Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			w.nodes = append(w.nodes, &rig{rt, worldShards, store})
		}
		ctx, cancel := context.WithCancel(t.Context())
		var ruling, clients sync.WaitGroup
		for shard := range uint32(worldShards) {
			ruling.Go(func() { w.rule(ctx, shard) })
		}
		const callers, adds = 6, 25
		for id := range callers {
			clients.Go(func() { w.client(id, adds) })
		}
		clients.Wait()
		cancel()
		ruling.Wait()
		w.landing.Wait()
		for _, r := range w.nodes {
			r.stopInBubble(t)
		}
		problem = w.problem
		t.Logf("%d operations ran in batches", w.batched)
		if problem == nil && !rules.uncounted {
			problem = w.total(t, shared, callers*adds)
		}
	})
	return problem
}

// total compares the stored values with the acknowledged adds.
func (w *leasedCluster) total(t *testing.T, store storage.Store, want int) error {
	t.Helper()
	total := int64(0)
	r := newRig(t, store)
	defer r.stopInBubble(t)
	for key := range w.values {
		got, err := r.counter(key).Get(t.Context())
		if err != nil {
			return err
		}
		total += got
	}
	for key, n := range w.loose {
		got, err := r.counter(key).Get(t.Context())
		if err != nil {
			return err
		}
		if got < n.acked || got > n.acked+n.perhaps {
			return fmt.Errorf("%s has %d after %d Adds that were acknowledged and %d that perhaps happened", key, got, n.acked, n.perhaps)
		}
	}
	if total != int64(want) {
		return fmt.Errorf("%d Adds were acknowledged, %d applied", want, total)
	}
	return nil
}

// TestWorldsOfLeases moves leases between runtimes, and lets them expire, be revoked or be
// drained. Commits fail or are written late, and nodes pause just before they read the clock. The
// test checks that no reply is sent without a lease, that epochs increase, and that every
// acknowledged write is applied exactly once.
func TestWorldsOfLeases(t *testing.T) {
	t.Parallel()
	for name, rules := range map[string]rules{
		"durable":             {durable: true, nodes: 3},
		"durable, lapses":     {durable: true, lapses: true, nodes: 2},
		"durable, confirmed":  {durable: true, lapses: true, confirms: true, nodes: 3},
		"memory":              {nodes: 1},
		"memory of two nodes": {nodes: 2},
		"store alone":         {durable: true, blind: true, lapses: true, nodes: 3, lenient: true},
		"trust alone":         {durable: true, unfenced: true, nodes: 3, uncounted: true},
	} {
		for seed := range seeds.Each(t, tier.Size(2, 8)) {
			t.Run(name+"/"+strconv.FormatUint(seed, 10), func(t *testing.T) {
				t.Parallel()
				if problem := runLeasedCluster(t, seed, rules); problem != nil {
					t.Error(problem)
				}
			})
		}
	}
}

// TestWorldsNotice checks that the simulation finds a violation if a safeguard is disabled.
func TestWorldsNotice(t *testing.T) {
	t.Parallel()
	for name, rules := range map[string]rules{
		"no trust": {durable: true, blind: true, lapses: true, nodes: 3, uncounted: true},
		"unasked":  {durable: true, lapses: true, confirms: true, unasked: true, nodes: 3, uncounted: true},
		"no fence": {durable: true, unfenced: true, nodes: 3, lenient: true},
		"neither":  {durable: true, blind: true, unfenced: true, lapses: true, nodes: 3, lenient: true},
		"memory":   {blind: true, nodes: 2, uncounted: true},
	} {
		noticed := false
		for seed := uint64(0); seed < 500 && !noticed; seed++ { // a seed does not determine the order of goroutines
			noticed = runLeasedCluster(t, seed, rules) != nil
		}
		if !noticed {
			t.Errorf("%s: nothing was noticed", name)
		}
	}
}
