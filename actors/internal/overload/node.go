package overload

import (
	"log/slog"
	"runtime"
	"sync/atomic"
	"time"
)

// reportTicks is how long an overload is reported after it has ended.
const reportTicks = 100

const (
	// The processors are saturated if a goroutine has waited this long for one. The scheduler prevents that, so
	// they also count as saturated while calls stay queued, unless each starts cheapJobs jobs per tick.
	saturatedLag = 20 * time.Millisecond
	cheapJobs    = 500
)

// Config configures a Node.
type Config struct {
	// Kinds is the number of kinds, and Name returns the name of the kind with a given index.
	Kinds int
	Name  func(kindIndex int) string
	// Go runs a function on another goroutine. It must not block.
	Go func(func())
	// CPUTime returns the CPU time that the process has used, or 0 if that is unknown.
	CPUTime func() time.Duration
	// Unpaced keeps all kinds from becoming costly. A test that simulates time needs that.
	Unpaced bool
	Log     *slog.Logger
}

// Node holds what the shards of a node share. Its methods may be called concurrently, unless they say otherwise.
type Node struct {
	costlyKinds atomic.Int32
	costs       []cost
	cfg         Config
	_           [64]byte // keeps the fields that every call reads apart from those that change

	Scheduler Scheduler
	policy    policy
	numbers   atomic.Uint32
	queued    atomic.Int64 // calls in the queues that shed
	shed      atomic.Uint64

	saturated atomic.Bool
	wantsLag  atomic.Bool // a slow handler has started since the last tick
	lagging   atomic.Bool // a goroutine that measures the lag is waiting, or has waited for saturatedLag

	reported atomic.Pointer[Report]

	// These fields belong to Tick.
	reportFor int  // the ticks for which the overload is still reported
	wasQueued bool // calls were queued at the last tick
	ticked    time.Time
	cpuTime   time.Duration // at the last tick
	usage     float64       // the share of its processors' time that the process has recently used
}

// Init must be called first.
func (n *Node) Init(cfg Config) {
	n.cfg = cfg
	n.costs = make([]cost, cfg.Kinds)
	n.numbers.Store(1<<32 - 16) // so that the numbers wrap in every test, and not only after weeks
	n.Scheduler.Init(cfg.Go)
}

// Active reports whether any kind is costly.
func (n *Node) Active() bool { return n.costlyKinds.Load() != 0 }

// Costly reports whether the handlers of a kind must wait for a processor.
func (n *Node) Costly(kindIndex int) bool { return n.Active() && n.Cost(kindIndex) != 0 }

// Cost returns the mean time of a costly kind's handlers, and 0 for any other kind.
func (n *Node) Cost(kindIndex int) time.Duration {
	return time.Duration(n.costs[kindIndex].mean.Load())
}

// MaxCost returns the highest Cost of any kind.
func (n *Node) MaxCost() (highest time.Duration) {
	if !n.Active() {
		return 0
	}
	for i := range n.costs {
		highest = max(highest, n.Cost(i))
	}
	return highest
}

// MeanRun returns the mean time of the recent runs of all kinds. It approaches 0 on an idle node.
func (n *Node) MeanRun() time.Duration {
	var runs, seconds float64
	for i := range n.costs {
		runs += n.costs[i].count()
		seconds += n.costs[i].total()
	}
	return time.Duration(seconds / max(runs, 1) * float64(time.Second))
}

// Ran records a timed run of a handler, which represents the given number of runs. A slow handler usually
// waits instead of computing, so its time counts only while the processors are saturated, and only in part.
func (n *Node) Ran(kindIndex int, took time.Duration, weight float64, slow bool) {
	if n.cfg.Unpaced || (slow && !n.saturated.Load()) {
		return
	}
	if slow {
		took = min(took, timeSlice)
	}
	n.countCostly(n.costs[kindIndex].add(took, weight))
}

// RanMessage records the time for which the handler of a message has kept its shard busy. The run represents the given number of runs.
func (n *Node) RanMessage(kindIndex int, took time.Duration, weight float64) {
	n.costs[kindIndex].addMessage(took, weight)
}

// QuickMessages reports whether a kind handles messages so quickly that their senders' commits can wait for that.
func (n *Node) QuickMessages(kindIndex int) bool {
	return !n.Active() && time.Duration(n.costs[kindIndex].messageMean.Load()) < costlyRun
}

// StartTasks runs a function that starts the attempts of tasks, as soon as their share of the processors allows.
func (n *Node) StartTasks(run func()) { n.Scheduler.Add(Tasks, run) }

// StartsSlow notes that a slow handler starts.
func (n *Node) StartsSlow() {
	if !n.wantsLag.Load() {
		n.wantsLag.Store(true)
	}
}

func (n *Node) countCostly(change int32) {
	if change != 0 {
		n.costlyKinds.Add(change)
	}
}

// Tick must be called ten times per second, by one goroutine.
func (n *Node) Tick() {
	fullSpeed := n.measureSpeed()
	for i := range n.costs {
		n.countCostly(n.costs[i].tick(fullSpeed))
	}
	queued := n.queued.Load() > 0
	n.report(n.policy.tick(queued))

	backlogged := n.Scheduler.tick() < cheapJobs && queued && n.wasQueued
	n.wasQueued = queued
	lagging := n.lagging.Load()
	n.saturated.Store(lagging || backlogged)
	if n.wantsLag.Swap(false) || lagging {
		n.measureLag()
	}
}

// fullUsage is the usage from which neither a quota nor other processes can have slowed the handlers by much.
const fullUsage = 0.75

// measureSpeed reports whether the process has had nearly all the time of its processors during the last few ticks.
func (n *Node) measureSpeed() (full bool) {
	now, cpuTime := time.Now(), n.cfg.CPUTime()
	if available := now.Sub(n.ticked).Seconds() * float64(runtime.GOMAXPROCS(0)); available > 0 {
		usage := min((cpuTime-n.cpuTime).Seconds()/available, 1)
		n.usage += (usage - n.usage) / 4
	}
	n.ticked, n.cpuTime = now, cpuTime
	return n.usage >= fullUsage
}

// measureLag finds out whether a goroutine that gives up its processor has to wait for long.
func (n *Node) measureLag() {
	began := time.Now()
	n.lagging.Store(true)
	n.cfg.Go(func() {
		runtime.Gosched()
		n.lagging.Store(time.Since(began) >= saturatedLag)
	})
}

// A Report describes an overload by the kind whose handlers take the most time.
type Report struct {
	Kind string
	Took time.Duration // the mean time of a run
}

// Report returns nil unless the node has recently been overloaded. The result must not be modified.
func (n *Node) Report() *Report { return n.reported.Load() }

// report updates the result of Report, and logs the start and the end of an overload.
func (n *Node) report(overloaded bool) {
	if overloaded {
		worst := n.costliest()
		r := &Report{Kind: n.cfg.Name(worst), Took: n.Cost(worst).Round(10 * time.Microsecond)}
		n.reportFor = reportTicks
		if n.reported.Swap(r) == nil {
			n.cfg.Log.Warn("the node is overloaded; shedding calls", slog.String("kind", r.Kind), slog.Duration("took", r.Took))
		}
	} else if n.reportFor > 0 {
		n.reportFor--
		if n.reportFor == 0 {
			n.reported.Store(nil)
			n.cfg.Log.Info("the node is no longer overloaded")
		}
	}
}

// costliest returns the index of the kind whose handlers have recently taken the most time.
func (n *Node) costliest() (worst int) {
	for i := range n.costs {
		if n.costs[i].total() > n.costs[worst].total() {
			worst = i
		}
	}
	return worst
}
