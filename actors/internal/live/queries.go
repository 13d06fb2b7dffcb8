package live

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/catalog"
	scan "github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/problem"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// wakeEvery is the least time between two wake-ups of watchers.
	wakeEvery = 50 * time.Millisecond
	// maxRunning limits the reads of query methods that are in progress. Up to maxStalled further reads do not count
	// once they have taken stallAfter, so that those which wait for a lost shard do not delay the others.
	maxRunning = 64
	maxStalled = 512
	stallAfter = 250 * time.Millisecond
	// runWeight multiplies the cost of runs, so that they take a quarter of the processors. With replyCost, it also
	// limits the replies to 5,000 a second for each processor.
	runWeight = 4
	// maxCharge limits the pause that a single run can cause, because on a busy node, a run that waits is charged for that time.
	maxCharge = 250 * time.Millisecond
	// watchKept is how long the sources of a request outlast its last watcher.
	watchKept = 5 * time.Second
	// sweepEvery is the interval at which watches are released, and at which shards that send no notices are read.
	sweepEvery = time.Second
)

// QueriesConfig configures a Queries.
type QueriesConfig struct {
	Kinds *catalog.Catalog
	// Unstored has the stored names of the kinds whose states have fields that are not stored.
	Unstored map[string]bool
	// Invoker runs the reads of handlers, and the queries of those that are not watched.
	Invoker   handles.Invoker
	NewWindow func(ctx context.Context, request proto.Message) (*scan.Window, error)
	// Nodes returns the running nodes, including this one. A key identifies a process. Nodes must not block.
	Nodes func() map[string]Fetch
	// MaxBytes is the memory at which new watches are refused. Running ones may use twice as much, and beyond that
	// they run at each sweep instead of keeping sources.
	MaxBytes int64
	// Now is the clock of presence.
	Now func() time.Time
	// CPUTime returns the processor time that the process has used, or 0 if that is unknown.
	CPUTime func() time.Duration
	// Processors is how many processors the process may use. It must be positive.
	Processors float64
	Log        *slog.Logger
}

// Queries runs the query methods of a node, and wakes their watchers. Its methods may be called concurrently.
type Queries struct {
	cfg     QueriesConfig
	hub     *Hub
	methods map[methodKey]bool // never changes
	// ctx ends when the hub is closed. No goroutine starts afterwards.
	ctx        context.Context
	cancel     context.CancelFunc
	goroutines sync.WaitGroup

	// clock orders events: each reading raises it. collected is its value before the latest complete collection of
	// notices, and collecting is the lock of a collection.
	clock, collected atomic.Uint64
	collecting       chan struct{}
	runs             atomic.Uint64 // of watched handlers
	crowdedRuns      *problem.Tally
	// busy counts the reads and wake-ups that are in progress or queued. It falls only while mu is held.
	busy atomic.Int64

	// mu guards the fields below. It is never held together with the mutex of a table.
	mu      sync.Mutex
	watches map[queryKey]*watch
	sources map[sourceID]*source
	bytes   int64 // of the sources, and of the replies that runs keep
	// windows finds sources by their prefixes, and prefixLengths counts them by the length of that prefix.
	windows       map[string][]*source
	prefixLengths map[int]int
	kinds         map[string]*watchedKind
	peers         map[string]*peer
	rooms         map[roomKey]*room
	leaving       map[*visitor]time.Time

	due     map[topicKey]*Table // the grains whose watchers wait for the next wake-up
	woken   time.Time
	wakeUps uint64
	// queue has the reads that wait for their start. Each query has at most one read, which bounds the queue.
	queue   []queuedRead
	running map[*Read]time.Time // with the time of each start
	stalled int
	budget  budget
	idle    broadcast
	// chargedCPU is the reading of cfg.CPUTime up to which runs have been charged.
	chargedCPU time.Duration

	swept, warned time.Time
	sweptRuns     uint64
	runRate       float64
}

type methodKey struct{ kind, method string }

type queuedRead struct {
	*Read

	since time.Time
}

// NewQueries makes a hub serve query methods. The hub must not have been used yet.
func NewQueries(hub *Hub, cfg QueriesConfig) *Queries {
	qs := &Queries{
		cfg: cfg, hub: hub,
		methods: make(map[methodKey]bool), collecting: make(chan struct{}, 1),
		watches: make(map[queryKey]*watch), sources: make(map[sourceID]*source),
		windows: make(map[string][]*source), prefixLengths: make(map[int]int),
		running: make(map[*Read]time.Time), kinds: make(map[string]*watchedKind), peers: make(map[string]*peer),
		rooms: make(map[roomKey]*room), leaving: make(map[*visitor]time.Time), due: make(map[topicKey]*Table),
	}
	qs.ctx, qs.cancel = context.WithCancel(context.Background())
	qs.crowdedRuns = problem.WindowsFull.Tally(cfg.Log, "watched query methods have run without windows, for lack of memory")
	for _, k := range cfg.Kinds.All() {
		declarer, ok := k.Kind.(kind.Declarer)
		if !ok {
			continue
		}
		for _, m := range declarer.API().Methods {
			if m.Query {
				qs.methods[methodKey{k.Name(), m.Name}] = true
			}
		}
	}
	hub.queries = qs
	return qs
}

// has reports whether a method is a query method. qs may be nil.
func (qs *Queries) has(kind, method string) bool {
	return qs != nil && qs.methods[methodKey{kind, method}]
}

func (qs *Queries) close() {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.cancel()
	qs.queue = nil
	qs.idle.wake()
}

// wakeReaders makes the watchers of a source's readers poll again. qs.mu must be held.
func (qs *Queries) wakeReaders(s *source) {
	if s.wokenIn > qs.wakeUps {
		return
	}
	s.wokenIn = qs.wakeUps + 1
	for r := range s.readers {
		qs.wake(r.watch)
	}
}

func (qs *Queries) wake(w *watch) {
	if len(qs.due) == 0 {
		pause := wakeEvery - time.Since(qs.woken)
		if qs.hub.cfg.Unpaced {
			pause = 0
		}
		qs.busy.Add(1)
		time.AfterFunc(pause, qs.wakeDue)
	}
	qs.due[w.key.topic.topicKey] = w.table
}

func (qs *Queries) wakeDue() {
	qs.mu.Lock()
	due := qs.due
	qs.due = make(map[topicKey]*Table)
	qs.woken = time.Now()
	qs.wakeUps++
	qs.mu.Unlock()
	for key, tb := range due {
		tb.mu.Lock()
		if t := tb.topics[key]; t != nil {
			tb.change(t)
		}
		tb.startReads()
	}
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.endWork()
}

func (qs *Queries) endWork() {
	if qs.busy.Add(-1) == 0 {
		qs.idle.wake()
	}
}

// enqueue starts a read after the earlier ones. The read must have been counted in qs.busy.
func (qs *Queries) enqueue(r *Read) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.queue = append(qs.queue, queuedRead{r, time.Now()})
	qs.startReads()
}

// startReads starts the reads for which there is room and budget. qs.mu must be held.
func (qs *Queries) startReads() {
	for len(qs.queue) > 0 && len(qs.running) < maxRunning && qs.budget.pause == nil && qs.ctx.Err() == nil {
		if debt := time.Until(qs.budget.repaid); debt > burst {
			qs.budget.pause = time.AfterFunc(debt-burst, func() {
				qs.mu.Lock()
				defer qs.mu.Unlock()
				qs.budget.pause = nil
				qs.startReads()
			})
			return
		}
		r := qs.queue[0].Read
		qs.queue[0] = queuedRead{}
		qs.queue = qs.queue[1:]
		qs.running[r] = time.Now()
		qs.charge(replyCost)
		qs.goroutines.Go(r.submit)
	}
}

// ended notes that a read has answered some polls, or will be repeated.
func (qs *Queries) ended(r *Read, answered int) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if _, counted := qs.running[r]; !counted {
		qs.stalled--
	}
	delete(qs.running, r)
	qs.charge(time.Duration(answered) * replyCost)
	qs.startReads()
	qs.endWork()
}

// repeat starts a read again after a pause. Its polls keep waiting.
func (qs *Queries) repeat(r *Read, pause time.Duration) {
	qs.ended(r, 0)
	time.AfterFunc(pause, func() {
		qs.busy.Add(1)
		qs.enqueue(r)
	})
}

// charge takes the time of one processor from the budget. qs.mu must be held.
func (qs *Queries) charge(cost time.Duration) {
	if !qs.hub.cfg.Unpaced {
		qs.budget.spend(min(time.Duration(runWeight*float64(cost)/qs.cfg.Processors), maxCharge))
	}
}

// chargeRun charges the time that a run has taken, with its queries. The run may have been waiting, so together, runs are
// charged at most the processor time that the process has used while they ran.
func (qs *Queries) chargeRun(began time.Time, cpuBefore time.Duration) {
	took, cpu := time.Since(began), qs.cfg.CPUTime()
	qs.mu.Lock()
	defer qs.mu.Unlock()
	took = min(took, time.Duration(float64(maxCharge)*qs.cfg.Processors/runWeight)) // leaves the rest to concurrent runs
	if took > replyCost && cpuBefore > 0 {
		qs.chargedCPU = max(qs.chargedCPU, cpuBefore)
		took = max(0, min(took, cpu-qs.chargedCPU))
		qs.chargedCPU += took
	}
	qs.charge(took)
}

// Tick does the periodic work.
func (qs *Queries) Tick(now time.Time) {
	if len(qs.methods) == 0 {
		return
	}
	qs.mu.Lock()
	qs.removeAbsent()
	for r, began := range qs.running {
		if now.Sub(began) >= stallAfter && qs.stalled < maxStalled {
			delete(qs.running, r)
			qs.stalled++
		}
	}
	qs.startReads()
	var watches []*watch
	if passed := now.Sub(qs.swept); passed >= sweepEvery {
		runs := qs.runs.Load()
		qs.runRate = float64(runs-qs.sweptRuns) / passed.Seconds()
		qs.swept, qs.sweptRuns = now, runs
		qs.updatePeers()
		if len(qs.kinds) > 0 {
			qs.pollUnowned()
		}
		watches = slices.Collect(maps.Values(qs.watches))
	}
	for _, w := range watches {
		if w.last != nil && w.last.swept {
			qs.wake(w)
		}
	}
	qs.mu.Unlock()
	for _, w := range watches {
		qs.releaseIfUnwatched(w, now)
	}
}

func (qs *Queries) releaseIfUnwatched(w *watch, now time.Time) {
	w.table.mu.Lock()
	polled := w.table.queries[w.key] != nil
	w.table.mu.Unlock()
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if polled {
		w.used = now
	} else if now.Sub(w.used) >= watchKept {
		delete(qs.watches, w.key)
		qs.release(w.last)
		qs.release(w.running)
		qs.wake(w) // otherwise a slow watcher could return with the topic's version, and wait without sources
	}
}

// AwaitReplies waits until the waiting polls have the replies that follow from all commits so far. It does not wait for a read
// that has to be repeated.
func (qs *Queries) AwaitReplies(ctx context.Context) error {
	if len(qs.methods) == 0 {
		return nil
	}
	err := qs.collect(ctx)
	qs.mu.Lock()
	defer qs.mu.Unlock()
	qs.removeAbsent()
	for err == nil && qs.busy.Load() > 0 && qs.ctx.Err() == nil {
		err = qs.idle.await(ctx, &qs.mu)
	}
	return err
}

// Runs returns the number of times that a handler has run for watchers.
func (qs *Queries) Runs() uint64 { return qs.runs.Load() }

// Activity returns nil if no query method is being watched.
func (qs *Queries) Activity() *quernv1.QueryActivity {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if len(qs.watches) == 0 {
		return nil
	}
	out := &quernv1.QueryActivity{Windows: uint64(len(qs.sources)), Bytes: uint64(qs.bytes), Runs: qs.runRate}
	if len(qs.queue) > 0 {
		out.Oldest = time.Since(qs.queue[0].since).Seconds()
	}
	return out
}
