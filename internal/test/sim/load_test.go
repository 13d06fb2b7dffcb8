package sim_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/keyspace"
)

// clientIPs are the clients' machines. Each client uses different options to reach the cluster.
var (
	clientIPs     = []string{"10.0.1.1", "10.0.1.2", "10.0.1.3", "10.0.1.4"}
	clientOptions = []client.Options{{}, {OneNode: true}, {GRPC: true}, {Unary: true}}
)

// A workload is one way of using the cluster, together with checks of the guarantees that apply to
// that use.
type workload interface {
	// begin prepares a phase, and returns the number of workers to start.
	begin() (workers int)
	// operate performs one operation.
	operate(*worker)
	// check runs after a phase, and reports whether all checks passed.
	check(*client.Client) bool
}

// A load runs all workloads concurrently.
type load struct {
	world          *world
	quitter        *quitter
	payments       *payments
	transactions   *transactions
	jointTransfers jointTransfers
	subscriptions  *subscriptions
	purges         *purges
	workloads      []workload
	lastID         atomic.Int64
	workers        uint64 // the number of workers started so far
	stopping       atomic.Bool
	working        atomic.Int32

	mu      sync.Mutex // guards the elements of clients while the fault closeClient can occur
	clients []*client.Client
}

func newLoad(w *world) *load {
	l := &load{world: w, clients: make([]*client.Client, len(clientIPs)), quitter: new(quitter), payments: newPayments(w)}
	l.transactions = newTransactions(w)
	l.jointTransfers.world = w
	l.subscriptions = &subscriptions{world: w}
	l.purges = &purges{world: w}
	l.connect()
	l.workloads = []workload{
		l.payments, &registers{world: w, workers: 3}, newLocks(w), &watches{world: w, clients: l.clients}, &reminders{w}, &slowHandlers{world: w}, &w.localValues, &w.tasks, &w.stuckMessages,
		&inPlaceWrites{world: w, of: plainShelves}, &inPlaceWrites{world: w, of: racks}, &collections{world: w, quitter: l.quitter}, &idempotencyKeys{world: w},
		&followers{world: w, clients: l.clients}, l.subscriptions, &streamBatches{world: w, name: "tally"}, &streamBatches{world: w, name: "tally2"},
		&schedules{w}, &kindRenames{w}, l.purges, l.transactions, &l.jointTransfers, &indexes{world: w}, &w.overloads,
		&hungHandlers{world: w, blocked: make(map[string]bool)}, &w.workflows, &w.workflows.jobQueues, &expiries{w}, &messageChains{world: w}, &sharedLocks{w},
		&w.lockedTasks, &rateLimits{world: w}, &expiringGrains{world: w},
	}
	if w.uses(wrongClocks) {
		l.workloads = append(l.workloads, newGrainTimes(w))
	}
	if w.uses(graphsOfJobs) {
		l.workloads = append(l.workloads, &jobGraphs{world: w})
	}
	if w.uses(floodsOfMessages) {
		l.workloads = append(l.workloads, &floods{world: w})
	}
	if w.uses(rushedWaits) {
		l.workloads = append(l.workloads, &waitingCalls{world: w})
	}
	if w.dedup.Retention == briefRetention { // the other workloads retry for longer than this retention period
		l.workloads = []workload{&idempotencyKeys{world: w}, newLocks(w), &watches{world: w, clients: l.clients}}
	}
	return l
}

// connect creates the clients. The workloads share them, and so see the new ones.
func (l *load) connect() {
	w, d := l.world, newDice(l.world.seed, 1)
	for i, ip := range clientIPs {
		o := clientOptions[i]
		o.Dial = w.network.Host(ip).Dial
		l.clients[i] = w.connect(d, o)
	}
	l.quitter.connect(w, d)
}

// pick returns a random client.
func (l *load) pick(d dice) *client.Client {
	l.mu.Lock()
	defer l.mu.Unlock()
	return oneOf(d, l.clients...)
}

// replace replaces a client, and returns the old one.
func (l *load) replace(i int, c *client.Client) *client.Client {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := l.clients[i]
	l.clients[i] = c
	return old
}

// reconnect replaces the clients, because a client does not switch to another cluster.
func (l *load) reconnect() {
	for _, c := range append([]*client.Client{l.quitter.client}, l.clients...) {
		c.Close()
	}
	l.connect()
}

// connect returns a new client, which tries the nodes in a random order.
func (w *world) connect(d dice, o client.Options) *client.Client {
	var addrs []string
	for _, at := range d.Perm(w.maxNodes) {
		addrs = append(addrs, w.machines[at].addr())
	}
	ctx, cancel := context.WithTimeout(context.Background(), progressBound)
	defer cancel()
	c, err := client.DialWith(ctx, strings.Join(addrs, ","), o)
	if err != nil {
		w.violate("a client does not connect: %v", err)
	}
	return c
}

func (l *load) start() {
	l.stopping.Store(false)
	for _, use := range l.workloads {
		l.employ(use, use.begin())
	}
}

// employ starts workers for a workload.
func (l *load) employ(use workload, workers int) {
	for range workers {
		l.workers++
		k := &worker{load: l, dice: newDice(l.world.seed, 1000+l.workers)}
		l.working.Add(1)
		go func() {
			defer l.working.Add(-1)
			for !l.stopping.Load() {
				k.client = l.pick(k.dice)
				use.operate(k)
				pass(time.Millisecond + k.upTo(l.world.thinkTime))
			}
		}()
	}
}

// finished succeeds if no worker is running.
func (l *load) finished(context.Context) error {
	if n := l.working.Load(); n > 0 {
		return fmt.Errorf("%d still wait for an answer", n)
	}
	return nil
}

// stop lets the workers finish their operations, and checks that every client reaches every shard.
func (l *load) stop() bool {
	l.stopping.Store(true)
	w := l.world
	return w.eventually("the workers have finished", l.finished) && w.eventually("every client and every node reaches every shard", l.reachAll)
}

// reachAll writes to each shard through one of the clients, and reads from each shard through
// every node.
func (l *load) reachAll(ctx context.Context) error {
	members := l.world.members()
	return eachKey(keyOfEachShard(l.world.shards, len(l.clients)), func(i int, key string) error {
		failed := l.increment(ctx, i, key)
		for _, m := range members {
			if _, err := handles.NewCounter(m.running(), key).Get(ctx); err != nil {
				failed = fmt.Errorf("%s, key %s: %w", m.name, key, err)
			}
		}
		return failed
	})
}

// increment adds to a counter through the client whose turn it is.
func (l *load) increment(ctx context.Context, turn int, key string) error {
	i := turn % len(l.clients)
	if _, err := l.clients[i].Counter(key).Add(ctx, 1); err != nil {
		return fmt.Errorf("client %d, key %s: %w", i, key, err)
	}
	return nil
}

// eachKey makes a call for each key concurrently, and returns the error of the first key that fails.
func eachKey(keys []string, call func(i int, key string) error) error {
	errs := make([]error, len(keys))
	var calls sync.WaitGroup
	for i, key := range keys {
		calls.Go(func() { errs[i] = call(i, key) })
	}
	calls.Wait()
	return cmp.Or(errs...)
}

func (l *load) check() bool {
	for _, use := range l.workloads {
		if !use.check(l.clients[0]) {
			return false
		}
	}
	return true
}

// rewind prepares for restoring a backup that was taken at the given logical time; see
// world.clock. Writes that were acknowledged after that time get an unknown outcome.
func (l *load) rewind(to int64) { l.payments.rewind(to) }

// A worker performs operations sequentially.
type worker struct {
	dice

	load   *load
	client *client.Client
	// If this duration is not zero, the worker abandons its next call after this long.
	patience time.Duration
}

// A result is a call's outcome as the worker observed it, with the logical times at which the call
// started and returned. The times began and ended span all tries of a write.
type result struct {
	outcome
	called, returned int64
	began, ended     time.Time
	err              error
}

type outcome uint8

const (
	unknown outcome = iota
	done
	notDone
)

func (k *worker) newID() int { return int(k.load.lastID.Add(1)) }

// abandonNext makes the worker give up on its next call within the given time.
func (k *worker) abandonNext(within time.Duration) { k.patience = time.Millisecond + k.upTo(within) }

// callContext returns the context for the worker's next call. A call is abandoned either by a
// deadline, which the node knows in advance, or by a cancellation.
func (k *worker) callContext() (context.Context, context.CancelFunc) {
	patience := k.patience
	k.patience = 0
	switch {
	case patience == 0:
		return context.WithTimeout(context.Background(), oneOf(k.dice, 300*time.Millisecond, 2*time.Second, 8*time.Second, 8*time.Second))
	case k.oneIn(2):
		return context.WithTimeout(context.Background(), patience)
	default:
		ctx, cancel := context.WithCancel(context.Background())
		time.AfterFunc(patience, cancel)
		return ctx, cancel
	}
}

// try makes one call, with a timeout that is sometimes too short.
func (k *worker) try(call func(context.Context) error) result {
	w := k.load.world
	ctx, cancel := k.callContext()
	defer cancel()
	w.operations.Add(1)
	r := result{called: w.clock.Add(1), began: time.Now()}
	if r.called%tracedEvery == 0 {
		ctx = sampled(ctx, -r.called)
	}
	r.err = call(ctx)
	r.returned = w.clock.Add(1)
	r.ended = time.Now()
	fmt.Fprintln(w.digest, r.called, r.returned, r.err)
	switch {
	case r.err == nil:
		r.outcome = done
	case errors.Is(r.err, failure.Internal), errors.Is(r.err, failure.IDReused):
		w.violate("a call failed with %v", r.err)
	case failure.OutcomeOf(r.err) == failure.NotDone:
		r.outcome = notDone
	}
	return r
}

// write performs a write. Half of the writes get an idempotency key, and are retried until their
// outcome is known. For the other half, the given function receives an empty idempotency key.
func (k *worker) write(call func(ctx context.Context, key string) error) result {
	if k.oneIn(2) {
		return k.try(func(ctx context.Context) error { return call(ctx, "") })
	}
	key := fmt.Sprint("op-", k.newID())
	first := k.try(func(ctx context.Context) error { return call(ctx, key) })
	if first.outcome != unknown {
		return first
	}
	last := k.insist(key, call)
	last.called = first.called
	last.began = first.began
	return last
}

// insist retries a write with the same idempotency key until the write succeeds or the handler
// refuses it. No other error ends the retries, because such an error does not reveal whether an
// earlier try was applied.
func (k *worker) insist(key string, call func(ctx context.Context, key string) error) result {
	for began := time.Now(); ; {
		r := k.try(func(ctx context.Context) error { return call(ctx, key) })
		if r.outcome == done || errors.Is(r.err, failure.Refused) {
			r.began = began
			return r
		}
		pass(50*time.Millisecond + k.upTo(500*time.Millisecond))
		k.client = k.load.pick(k.dice)
	}
}

// This helper returns a handle with an idempotency key, or the handle itself if the key is empty.
func once[H interface{ IdempotencyKey(id string) H }](h H, key string) H {
	if key == "" {
		return h
	}
	return h.IdempotencyKey(key)
}

// keyOfEachShard returns at least the given number of keys, including one in each shard.
func keyOfEachShard(shards uint32, atLeast int) (keys []string) {
	found := make(map[uint32]bool)
	for i := 0; len(found) < int(shards) || len(keys) < atLeast; i++ {
		key := fmt.Sprint("probe-", i)
		if shard := keyspace.Shard(key, shards); !found[shard] || len(found) == int(shards) {
			found[shard], keys = true, append(keys, key)
		}
	}
	return keys
}
