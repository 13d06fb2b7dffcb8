package sim_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/server"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	dataDir   = "/data"
	backupDir = "/backups"
	// backupEvery is the interval of scheduled backups.
	backupEvery = 10 * time.Second
)

// A machine is a computer that runs one node. The node is restarted as a new process after each
// fault.
type machine struct {
	world    *world
	name, ip string
	member   atomic.Bool // whether the machine's node belongs to the cluster
	founder  bool        // whether it did so from the start
	// This claim is held by whichever fault is currently stopping or starting the machine's
	// process.
	busy claim
	// This flag is true if the next process will run the newer program.
	upgraded atomic.Bool
	disk     *disk
	wall     wallClock
	link     targetLink
	// otherConsul, if not nil, is the Consul of the next process instead of the world's.
	otherConsul atomic.Pointer[clustertest.FakeConsul]

	mu      sync.Mutex // guards the fields below
	process *process   // the latest process
	lives   int
}

// A process is one run of a node.
type process struct {
	*machine

	life    int    // counts the machine's processes from 1
	seed    uint64 // for the node's random pauses
	host    *memnet.Host
	consul  *clustertest.Client
	files   *mount
	log     *slog.Logger
	node    atomic.Pointer[node.Node] // nil until the node has started
	ready   time.Time                 // when it had started; set before node
	backend server.Backend            // set before node
	cancel  context.CancelFunc        // aborts the startup
	opened  chan struct{}             // closed when the startup has succeeded or failed
	dead    atomic.Bool
	paused  atomic.Int32
	closed  atomic.Bool // set when close begins

	attaching sync.Mutex // orders attach and crash
	telemetry *telemetry
}

func newMachine(w *world, i int) *machine {
	return &machine{
		world: w, name: fmt.Sprint("n", i+1), ip: fmt.Sprint("10.0.0.", i+1), busy: newClaim(),
		disk: newDisk(newDice(w.seed, 100+uint64(i)), w.syncTime),
	}
}

func (m *machine) addr() string { return m.ip + ":7411" }

// join starts a node on an empty disk.
func (m *machine) join(upgraded bool) {
	m.member.Store(true)
	m.upgraded.Store(upgraded)
	m.disk.replace()
	m.start()
}

// This method returns the machine's latest process, which may have exited.
func (m *machine) last() *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.process
}

// running returns the machine's node, or nil if the node is down or still starting.
func (m *machine) running() *node.Node {
	if p := m.last(); p != nil && !p.dead.Load() {
		return p.node.Load()
	}
	return nil
}

// leads reports whether the machine's node believes that it is the Raft leader.
func (m *machine) leads() bool {
	n := m.running()
	if n == nil || n.Replica() == nil {
		return false
	}
	store := n.Replica()
	return slices.ContainsFunc(store.Members(), func(r replicated.Member) bool { return r.Leads && r.ID == store.Member() })
}

// voters returns the number of Raft voters that the machine's node knows, or 0 if the node is down or
// has no replica.
func (m *machine) voters() int {
	n := m.running()
	if n == nil || n.Replica() == nil {
		return 0
	}
	return len(slices.DeleteFunc(n.Replica().Members(), func(r replicated.Member) bool { return !r.Votes }))
}

// start starts a new process. The method does not wait for the node, which may not become ready
// until other nodes start.
func (m *machine) start() {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.world
	m.lives++
	consul := cmp.Or(m.otherConsul.Load(), w.consul)
	p := &process{machine: m, life: m.lives, host: w.network.Host(m.ip), consul: consul.Connect(clusterName, 0), files: m.disk.mount(), opened: make(chan struct{})}
	p.log = slog.New(watchedLog{w.logger(fmt.Sprintf("%s.%d", m.name, m.lives)).Handler(), p, nil})
	p.telemetry, p.seed = newTelemetry(), xxhash.Sum64String(fmt.Sprint(w.seed, m.name, m.lives))
	if w.target != nil {
		w.target.mount(p)
	}
	var ctx context.Context
	ctx, p.cancel = context.WithCancel(context.Background())
	m.process = p
	go p.open(ctx, p.kinds())
}

// kinds returns the program that the process runs.
func (p *process) kinds() []*grains.Kind {
	w, upgraded := p.world, p.upgraded.Load()
	if w.standalone != nil {
		return append(program(upgraded), sundialKind(), vaultKind(), stationKind(), springKind(), basinKind(), foremanKind(), workshopKind(), turnstileKind(), advertKind(true, false))
	}
	release := w.release.Load()
	return append(append(program(upgraded), w.workflows.kinds(p)...),
		logbookKind(upgraded), visaKind(w), lockerKind(upgraded), advertKind(upgraded, w.uses(lateTracking)), rotaKind(), alarmKind(), clerkKind(), sleeperKind(), shelfKind(), rackKind(),
		archiveKind(), magazineKind(release), patronKind(release), subscriberKind(), bulletinKind(), tallyKind(), millKind(), vaultKind(),
		throttleKind(), purseKind(), stationKind(), springKind(), basinKind(), foremanKind(), workshopKind(), sundialKind(), turnstileKind(), w.tasks.kind(), w.lockedTasks.kind(), w.stops.kind(p.machine), w.localValues.kind(p), w.stuckMessages.kind(p))
}

// hesitate is an interceptor that allows all calls. For some keys, it blocks before or after the call.
func hesitate(ctx context.Context, call grains.Call, next func(context.Context) error) error {
	switch xxhash.Sum64String(call.Key) % 8 {
	case 0:
		time.Sleep(time.Millisecond)
	case 1:
		defer time.Sleep(time.Millisecond)
	}
	return next(ctx)
}

func (p *process) open(ctx context.Context, kinds []*grains.Kind) {
	defer close(p.opened)
	w := p.world
	cfg := node.Config{
		DataDir: dataDir, Listen: p.addr(), Insecure: true, Consul: "consul:8500", Cluster: clusterName, Node: p.name, Zone: p.zone(),
		Shards: w.shards, ResidentLimit: w.resident, MemoryBudget: w.budget, MinFreeBytes: diskReserve, TaskLimit: w.taskLimit, SlowHandlerLimit: 4 * w.taskLimit,
		Kinds: kinds, Logger: p.log,
		TracerProvider: p.telemetry.provider(),
	}
	if w.confirmed {
		cfg.Reads = node.ReadsConfirmed
	}
	if w.uses(onLeader) && !p.dissents() {
		cfg.Placement = node.PlacementLeader
	}
	if w.uses(interceptors) && p.seed%3 != 0 {
		cfg.Interceptors = []grains.Interceptor{hesitate}
	}
	if w.uses(scheduledBackups) {
		cfg.BackupDir = backupDir
		cfg.BackupEvery = backupEvery
		cfg.BackupKeep = 1
		cfg.BackupWithoutLog = w.continuous == nil
	}
	if c := w.continuous; c != nil {
		cfg.BackupDir = backupDir
		cfg.BackupEvery = cmp.Or(c.every, -1)
		cfg.BackupKeep = c.keep
		cfg.BackupContinuous = true
	}
	open := p.openMember
	if w.standalone != nil {
		open = p.openStandalone
	}
	n, err := open(ctx, cfg)
	switch {
	case err == nil:
		p.log.Info("started")
		p.ready = time.Now()
		p.node.Store(n)
		p.attach(n)
	case ctx.Err() != nil:
	case w.refuses.Load() && errors.Is(err, node.ErrConfig):
		w.take(refusedStart)
	case !p.upgraded.Load() && strings.Contains(err.Error(), "until they are gone"):
		p.log.Warn("messages wait for the newer program, so it starts instead", "err", err)
		p.upgraded.Store(true)
		go p.restart()
	case w.mixed && w.servers != nil && strings.Contains(err.Error(), "cannot read the recorded types"):
		p.log.Warn("no shard within reach has had an owner with this program, so the other one starts instead", "err", err)
		p.upgraded.Store(!p.upgraded.Load())
		go p.restart()
	case p.files.hasFailed():
		p.log.Warn("the start failed on a faulty disk", "err", err)
		go p.restart()
	default:
		w.violate("%s does not start: %v", p.name, err)
	}
}

// openMember starts a node of the cluster.
func (p *process) openMember(ctx context.Context, cfg node.Config) (*node.Node, error) {
	w := p.world
	var store storage.Store
	if w.servers != nil {
		cfg.Store, store = serversURL, w.servers.connect(p)
	}
	return node.OpenIn(ctx, cfg, testnode.Simulated(node.Environment{
		FS: p.files.fs, Bind: p.host.Listen, Connect: p.host.Dial, Authority: authority{p.consul, w}, Store: store, Mail: w.mail, Dedup: w.dedup,
		EntryCacheBytes: w.entryCache, Seed: p.seed, Features: p.features(), TimeOfDay: p.wall.now,
		SinceBoot: func() time.Duration { return time.Hour + time.Since(w.began) },
		Runtime: func(c *actors.Config) {
			c.CountsCrashes = true
			w.splitLocks(c)
			p.watchJoints(c)
		},
		Server: func(c *server.Config) { p.backend = c.Backend },
		Replica: func(o *replicated.Options) {
			o.Limits = w.replica
			o.LostAfter = w.lostAfter
			o.Before = p.before
			o.TimeOfDay = p.wall.now
		},
	}))
}

// attach lets the streams reach a standalone node, unless it has crashed during its start.
func (p *process) attach(n *node.Node) {
	p.attaching.Lock()
	defer p.attaching.Unlock()
	if p.world.streams != nil && !p.dead.Load() {
		p.world.streams.Serve(n.ServeStream)
	}
}

// restart restarts a process that has exited by itself, as a service manager would.
func (p *process) restart() {
	p.busy.take()
	defer p.busy.release()
	if p.last() == p && p.member.Load() {
		p.crash(keepAll)
		pass(time.Second)
		p.start()
	}
}

// This hook runs before each stage of the replicated store. The hook delays the stage to simulate
// disk latency, disk faults and pauses.
func (p *process) before(stage replicated.Stage) {
	if stage == replicated.StageSave {
		pass(p.disk.saveTime())
	}
	if stage == p.world.slowStage && p.world.storming.Load() {
		if d := p.disk.hiccup(); d > 0 {
			p.log.Info("a stage hangs", "stage", stage, "for", d)
			pass(d)
		}
	}
	for !p.dead.Load() && (p.paused.Load() > 0 || stage == replicated.StageApply && p.disk.applyStalls.Load() > 0) {
		pass(10 * time.Millisecond)
	}
}

// pause blocks the process's I/O until the returned function is called.
func (p *process) pause() (resume func()) {
	p.paused.Add(1)
	p.consul.Stall()
	resumeHost := p.host.Pause()
	return func() {
		resumeHost()
		if p.paused.Add(-1) == 0 {
			p.consul.Resume()
		}
	}
}

// crash kills the process immediately. The given percentage of the process's unsynced writes
// survives.
func (p *process) crash(unsyncedPercent int) {
	if p.dead.Swap(true) {
		return
	}
	// Disconnect the process before copying the disk. Otherwise the process could acknowledge a
	// write that is not in the copy.
	p.host.Kill()
	p.consul.Cut()
	if streams := p.world.streams; streams != nil {
		p.attaching.Lock()
		defer p.attaching.Unlock()
		streams.Silence()
		// End the streams only after the copy, because the node then cancels their waiting calls.
		defer streams.Serve(nil)
	}
	p.disk.crash(p.files, unsyncedPercent)
	p.cancel()
	go func() { // Close the node, whose goroutines would only waste CPU.
		<-p.opened
		p.close(time.Second)
	}()
}

// terminate stops the process as SIGTERM does, and kills the process if the shutdown takes too
// long.
func (p *process) terminate() {
	p.cancel()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-p.opened
		p.close(10 * time.Second)
	}()
	patience := time.NewTimer(15 * time.Second)
	defer patience.Stop()
	select {
	case <-stopped:
	case <-patience.C:
	}
	p.crash(keepAll)
}

// close closes the node, unless that has begun. A second call of Node.Close would wait for the first on a
// mutex, and so stop the bubble's clock while a backup waits for its target.
func (p *process) close(limit time.Duration) {
	if p.closed.Swap(true) {
		return
	}
	if n := p.node.Load(); n != nil {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		p.world.countNodePaths(n)
		err := n.Close(ctx)
		p.log.Info("stopped", "err", err)
		if err != nil && p.world.standalone != nil && !p.dead.Load() {
			p.world.violate("%s does not stop cleanly: %v", p.name, err)
		}
	}
}

// authority adapts a client of the fake Consul, which has no credentials to watch and nothing to
// close.
type authority struct {
	*clustertest.Client

	world *world
}

func (authority) Watch(context.Context) {}
func (authority) Close()                {}

// watchedLog is a log handler that passes cues to the waiting events. The handler reports a
// violation if a message is listed in the variable defects. The handler discards the output of a
// crashed process.
type watchedLog struct {
	slog.Handler

	process *process
	attrs   []slog.Attr // from WithAttrs
}

// These log messages indicate a bug, no matter which faults were injected.
var defects = []string{
	"replica stopped", "cannot encode state", "timer record ignored", "shard released after an internal error",
	"request panicked", "cancel panicked",
}

func (l watchedLog) Handle(ctx context.Context, r slog.Record) error {
	if l.process.dead.Load() {
		return nil
	}
	l.process.world.prompter.hear(r.Message)
	l.process.world.stops.hear(r.Message)
	l.process.world.hearRival(l.process, r.Message)
	if r.Message == suspectLogged {
		l.process.world.suspects.add(l.process, l.attrs)
	}
	if slices.Contains(defects, r.Message) && !l.process.disk.excuses(r) {
		text := r.Message
		r.Attrs(func(a slog.Attr) bool {
			text += " " + a.String()
			return true
		})
		l.process.world.violate("%s logs a defect: %s", l.process.name, text)
	}
	return l.Handler.Handle(ctx, r)
}

func (l watchedLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return watchedLog{l.Handler.WithAttrs(attrs), l.process, slices.Concat(l.attrs, attrs)}
}
