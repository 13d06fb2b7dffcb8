package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage"
)

const (
	simClients = 3
	simWorkers = 4 // per client
	simOps     = 12
	simKeys    = 10
	// This timeout is long enough for every operation to get through the network.
	patient = 20 * time.Minute
)

// trouble lists the faults that a simulation injects in addition to the network's faults.
type trouble struct {
	// The first three fields say how many times the node crashes, restarts and forgets a session.
	// The fourth says how many clients are closed while in use.
	crashes, restarts, forgets, closes int
	// sick makes the store reject some commits and report unknown outcomes for others.
	sick bool
	// narrow makes the node admit only a few concurrent operations, and reject the rest.
	narrow bool
	// idles makes workers sometimes pause until their sessions have expired.
	idles bool
	// memory selects the memory store, on which operations run inline. The node must then never
	// be stopped.
	memory bool
	// mixed makes the node reject batches, as an earlier version would, after every second
	// start.
	mixed bool
}

// keepsSessions reports whether all sessions survive, so that a caller with a long timeout always
// learns the outcome.
func (r trouble) keepsSessions() bool { return r.forgets == 0 && r.closes == 0 && !r.idles }

// A simulation consists of clients with their workers, a faulty network, and a node that
// occasionally loses power. It runs in a synctest bubble.
type simulation struct {
	t       *testing.T
	seed    uint64
	rand    *rand.Rand // used only by the test's goroutine
	trouble trouble
	breaks  breaks
	net     *faultstream.Network
	disk    *vfs.MemFS
	node    *streamNode
	lives   int // the number of times that the node has started
	answers *firstAnswers
	ledger  *ledger
	callers callers
	clients [simClients]atomic.Pointer[client.Client]
	stats   client.Stats // totals of the closed clients; used only by the test's goroutine
	// The clients' workload. If the field is nil, the clients make adds that the ledger checks.
	load workload
}

// A workload defines the operations of a simulation's clients, and the final check.
type workload interface {
	work(i int, r *rand.Rand)
	check() (wrong []string)
}

func newSimulation(t *testing.T, seed uint64, r trouble, b breaks) *simulation {
	t.Helper()
	return newSimulationOn(t, faultstream.New(seed, faultstream.Rough()), seed, r, b)
}

func newSimulationOn(t *testing.T, net *faultstream.Network, seed uint64, r trouble, b breaks) *simulation {
	t.Helper()
	w := &simulation{
		t: t, seed: seed, rand: rand.New(rand.NewPCG(seed, 0)), trouble: r, breaks: b,
		net: net, disk: vfs.NewCrashableMem(),
		answers: newFirstAnswers(), ledger: newLedger(),
	}
	w.callers = callers{
		ledger: w.ledger, keys: simKeys, key: simKey, patient: patient, sure: r.keepsSessions(),
	}
	if r.narrow {
		w.breaks.inFlight = 6
	}
	if r.memory {
		w.disk = nil
	}
	if r.sick {
		w.breaks.store = func(s storage.Store) storage.Store { return sickly(s, seed) }
	}
	w.start()
	for i := range w.clients {
		w.clients[i].Store(w.dial())
	}
	return w
}

// start starts the node on the disk's current content.
func (w *simulation) start() {
	w.t.Helper()
	var disk vfs.FS
	if w.disk != nil {
		disk = w.disk
	}
	b := w.breaks
	w.lives++
	if w.trouble.mixed && w.lives%2 == 0 && b.backend == nil {
		b.backend = func(b server.Backend) server.Backend { return withoutBatches{b} }
	}
	node, err := startNode(w.t.Context(), disk, b, w.answers)
	if err != nil {
		w.t.Fatal(err)
	}
	w.node = node
	w.answers.setDeaf(false)
	w.net.Serve(node.server.ServeStream)
}

// crash simulates a power cut, which loses some or all of the unsynced writes.
func (w *simulation) crash() {
	w.net.Note("power cut")
	w.answers.setDeaf(true)
	w.net.Silence() // a crashed node's replies must not reach any client
	disk := w.disk.CrashClone(vfs.CrashCloneCfg{
		UnsyncedDataPercent: w.rand.IntN(101), RNG: rand.New(rand.NewPCG(w.rand.Uint64(), 1)),
	})
	w.net.Serve(nil) // End the streams only after copying the disk, because ending a stream makes the node cancel the stream's waiting calls, which changes the disk.
	w.node.stop(w.t)
	w.disk = disk
}

// stop stops the node gracefully, as a deployment would.
func (w *simulation) stop() {
	w.net.Note("stop")
	w.node.stop(w.t)
	w.net.Serve(nil)
}

func (w *simulation) dial() *client.Client {
	for {
		c, err := client.Over(w.t.Context(), w.net.Open, client.Options{Connections: 1 + int(w.seed%3)})
		if err == nil {
			return c
		}
		pauseFor(10 * time.Millisecond)
	}
}

func pauseFor(d time.Duration) {
	time.Sleep(d)
}

// run runs the whole simulation and returns the violations that were found.
func (w *simulation) run() []string {
	var workers sync.WaitGroup
	for i := range simClients * simWorkers {
		work := w.work
		if w.load != nil {
			work = w.load.work
		}
		workers.Go(func() { work(i, rand.New(rand.NewPCG(w.seed, 1+uint64(i)))) })
	}
	w.disturb()
	workers.Wait()
	w.net.Calm()
	pauseFor(5 * time.Minute) // let everything in flight arrive
	if w.disk != nil && w.rand.IntN(2) == 0 {
		w.crash()
		w.start()
	}
	var wrong []string
	if w.load == nil {
		wrong = w.ledger.close(w.readAll())
	}
	for i := range w.clients {
		w.close(i)
	}
	w.net.Close()
	w.node.stop(w.t)
	if w.load != nil {
		wrong = w.load.check()
	}
	return append(wrong, w.answers.wrong...)
}

// disturb injects the faults in w.trouble, in random order.
func (w *simulation) disturb() {
	var all []func()
	add := func(n int, f func()) {
		for range n {
			all = append(all, f)
		}
	}
	down := func() {
		pauseFor(time.Duration(w.rand.IntN(3000)) * time.Millisecond)
		w.start()
	}
	add(w.trouble.crashes, func() { w.crash(); down() })
	add(w.trouble.restarts, func() { w.stop(); down() })
	add(w.trouble.forgets, func() {
		for range 1 + w.rand.IntN(8) { // several in a row
			w.forget()
			pauseFor(time.Duration(w.rand.IntN(30)) * time.Millisecond)
		}
	})
	add(w.trouble.closes, func() {
		i := w.rand.IntN(simClients)
		w.net.Note("client %d is closed", i)
		w.close(i)
		w.clients[i].Store(w.dial())
	})
	w.rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, f := range all {
		pauseFor(time.Duration(w.rand.ExpFloat64() * float64(300*time.Millisecond)))
		f()
	}
}

// forget makes the node forget a recent session, as if the session had expired.
func (w *simulation) forget() {
	known := w.net.Sessions()
	if len(known) == 0 {
		return
	}
	newest := max(0, len(known)-2*simClients)
	s := known[newest+w.rand.IntN(len(known)-newest)]
	w.net.Note("session %x of shard %d is forgotten", s.ID, s.Shard)
	w.node.runtime.CloseSession(s.Shard, s.ID, func(uint64, error) {})
}

func (w *simulation) close(i int) {
	c := w.clients[i].Load()
	_ = c.Close()
	w.stats.Retries += c.Stats().Retries
	w.stats.Connects += c.Stats().Connects
}

// readAll reads all counters. The network must have stopped injecting faults.
func (w *simulation) readAll() map[string]int64 {
	c := w.dial()
	defer c.Close()
	values := make(map[string]int64)
	for i := range simKeys {
		ctx, cancel := context.WithTimeout(context.Background(), patient)
		value, err := c.Counter(simKey(i)).Get(ctx)
		cancel()
		if err != nil {
			w.t.Fatalf("read: %v", err)
		}
		values[simKey(i)] = value
	}
	return values
}

func simKey(i int) string { return fmt.Sprintf("key-%d", i) }

// work runs a worker's operations.
func (w *simulation) work(i int, r *rand.Rand) {
	for range simOps {
		w.callers.operate(w.clients[i%simClients].Load(), r)
		switch n := r.IntN(40); {
		case n == 0 && w.trouble.idles:
			pauseFor(70 * time.Minute)
		case n < 4:
			pauseFor(time.Duration(r.IntN(2000)) * time.Millisecond)
		default:
			pauseFor(time.Duration(r.IntN(20)) * time.Millisecond)
		}
	}
}

// withoutBatches hides a backend's support for batches from the server.
type withoutBatches struct{ server.Backend }

// sickly returns a store that sometimes rejects a batch or reports an unknown outcome. A node must
// tolerate both faults.
func sickly(inner storage.Store, seed uint64) storage.Store {
	var mu sync.Mutex
	chance := rand.New(rand.NewPCG(seed, 2)) // guarded by mu
	s := faultstore.Wrap(inner)
	s.OnBatch(func(storage.Batch) (storage.Status, bool) {
		mu.Lock()
		defer mu.Unlock()
		switch chance.IntN(16) {
		case 0:
			return storage.Refused, false
		case 1, 2:
			return storage.Unclear, chance.IntN(2) == 0
		default:
			return storage.Done, true
		}
	})
	return s
}
