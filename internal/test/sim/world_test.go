package sim_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/wire/invoke"
)

const (
	clusterName = "sim"
	// progressBound is the time within which everything must recover after the last fault. Most of
	// this time is needed for the backoff between a message's retries.
	progressBound = 3 * time.Minute
)

// A world is one simulated cluster or standalone node, and its environment.
type world struct {
	plan

	began         time.Time
	output        io.Writer
	digest        *replay.Digest // has the log, the result of each call, and all bytes on the network
	log           *slog.Logger
	network       *memnet.Network
	consul        *clustertest.FakeConsul
	servers       *servers // nil if the nodes use the replicated store
	target        *target  // nil without continuous backup
	machines      []*machine
	load          *load
	streams       *faultstream.Network // between the clients and a standalone node; nil for a cluster
	replies       firstReplies
	operator      operator
	prompter      prompter
	joints        chan startingJoint // unbuffered; see strike.awaitJoint
	localValues   localValues
	tasks         tasks
	lockedTasks   lockedTasks
	stops         stops
	stuckMessages stuckMessages
	overloads     overloads
	workflows     workflows
	past          past
	suspects      *suspects
	// This logical clock counts the calls and returns of operations. It orders events that have
	// the same time on the bubble's clock.
	clock      atomic.Int64
	operations atomic.Int64
	release    atomic.Int32 // the release of the magazines that new processes run
	refuses    atomic.Bool  // new processes must refuse to start with that release
	storming   atomic.Bool
	clocks     claim // held by the fault that changes the time of day
	// readOnlySince is set from the success of the command until just before its reversal.
	readOnlySince atomic.Pointer[time.Time]
	// consulRestored is the time of the latest restore of Consul, or nil.
	consulRestored atomic.Pointer[time.Time]
	// twoConsuls is set while nodes may find that there is a second Consul.
	twoConsuls atomic.Bool
	// longReadOnly is set if that period may have kept a lock's waiter from reclaiming its position after a restart.
	longReadOnly atomic.Bool

	mu         sync.Mutex // guards the fields below
	injected   map[string]int
	batched    map[string]int
	taken      map[path]int
	violations []string

	// wiped is set once the operator has deleted the first cluster, whose processes are then no members.
	wiped atomic.Bool
}

// simulate runs a plan in the caller's bubble, and writes the logs of all nodes to output.
func simulate(p plan, output io.Writer, digest *replay.Digest) report {
	w := &world{
		plan: p, began: time.Now(), output: io.MultiWriter(output, digest), digest: digest,
		injected: make(map[string]int), batched: make(map[string]int), taken: make(map[path]int),
		network: memnet.New(p.seed, p.latency), consul: clustertest.New(),
	}
	w.log, w.consul.Latency = w.logger("sim"), p.latency
	w.network.Tap = digest.Add
	w.operator = operator{world: w, busy: newClaim()}
	w.replies.encoded = make(map[invoke.Session]string)
	w.clocks = newClaim()
	w.joints = make(chan startingJoint)
	w.suspects = newSuspects(p.shards)
	w.localValues.world = w
	w.tasks.world = w
	w.lockedTasks.world = w
	w.stuckMessages.world = w
	w.overloads.world = w
	w.workflows.world = w
	w.workflows.jobQueues.world = w
	w.servers = newServers(w)
	w.target = newTarget(p)
	for i := range w.maxNodes {
		m := newMachine(w, i)
		m.wall.unset.Store(p.has(&correctClock))
		w.machines = append(w.machines, m)
	}
	if w.standalone != nil {
		w.runStandalone()
	} else {
		w.run()
	}
	for _, m := range w.machines {
		if p := m.last(); p != nil && !p.closed.Load() && p.node.Load() != nil {
			w.countNodePaths(p.node.Load())
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return report{
		Operations: int(w.operations.Load()), Faults: maps.Clone(w.injected), Batched: maps.Clone(w.batched), Taken: maps.Clone(w.taken),
		Violations: slices.Clone(w.violations), Digest: digest.String(),
	}
}

func (w *world) run() {
	for i, m := range w.machines[:w.nodes] {
		m.founder = true
		m.join(!w.mixed || i%2 == 0)
	}
	if !w.eventually("the cluster starts", w.operator.healthy) || !w.beginPast() {
		return
	}
	if first := w.machines[0]; w.standby {
		w.operator.drain(first, first, 0, false, true)
	}
	l := newLoad(w)
	w.load = l
	if w.failed() {
		return
	}
	kept := l.postUntil(keptBulletin, 2)
	l.postUntil(rewoundBulletin, 2)
	if w.idleFrom > 0 {
		time.AfterFunc(w.idleFrom, func() { l.stopping.Store(true) })
	}
	switch {
	case w.failed() || !w.phase(l, w.schedule, w.lastingOutage):
	case w.continuous != nil && w.secondSchedule != nil:
		if l.goBack(kept) {
			w.phase(l, w.secondSchedule, nil)
		}
	case w.operator.backup != nil:
		l.rewind(w.operator.backup.step)
		if l.restoreWithFollowers(kept) {
			w.phase(l, w.secondSchedule, nil)
		}
	case w.newShards != 0:
		if w.operator.reshard(l) && l.check() {
			w.phase(l, w.secondSchedule, nil)
		}
	}
	if w.uses(badRelease) && !w.failed() {
		l.deployFaultyRelease()
	}
}

// phase runs a schedule under load, and then runs all checks. The result reports whether the
// checks passed. The outage may be nil.
func (w *world) phase(l *load, schedule []event, outage *plannedOutage) bool {
	l.start()
	if outage == nil {
		w.storm(schedule)
	} else {
		w.stormWithOutage(l, schedule, outage)
	}
	w.log.Info("the last fault is over")
	// Check the replicas first, because moving shards or restarting a node would unblock a stuck
	// replica.
	return w.eventually("the votes are settled", w.operator.settledAt(w.members()[0])) &&
		w.checkReplicasFollow() &&
		w.eventually("the cluster is healthy", w.operator.healthy) &&
		w.endReadOnly() &&
		l.stop() &&
		w.endTargetOutage() &&
		w.awaitRestoredSessions() &&
		w.checkSlowServer(l) &&
		w.checkSlowNode(l) &&
		w.checkBadLinks() &&
		w.checkTakeover() &&
		w.checkSoleOwner() &&
		w.checkDamage() &&
		w.operator.finishUpgrade() &&
		w.checkFleet(l) &&
		l.check() &&
		l.checkPast() &&
		w.checkTelemetry() &&
		w.operator.checkSchedule() &&
		w.checkStops() &&
		w.checkSlowTakeover() &&
		w.checkSecondConsul() &&
		w.checkReplicasEqual()
}

// storm injects the faults of a schedule, and returns when the last fault is over.
func (w *world) storm(schedule []event) {
	w.storming.Store(true)
	defer w.storming.Store(false)
	var faults sync.WaitGroup
	if w.uses(oldShards) && w.standalone != nil {
		faults.Go(func() { w.age(standaloneStorm) })
	} else if w.uses(oldShards) && len(schedule) > 0 {
		faults.Go(func() { w.age(schedule[len(schedule)-1].at) })
	}
	began := time.Now()
	for _, e := range schedule {
		pass(e.at - time.Since(began))
		faults.Go(func() { w.inject(e) })
	}
	faults.Wait()
}

func (w *world) inject(e event) {
	if e.cue != "" {
		w.prompter.await(e.cue)
	}
	members := w.members()
	i := e.node % len(members)
	if leader := slices.IndexFunc(members, (*machine).leads); e.leader && leader >= 0 {
		i = leader
	}
	s := strike{world: w, event: e, victim: members[i], second: members[(i+1+e.other%max(1, len(members)-1))%len(members)]}
	w.log.Info("fault begins", "kind", e.kind.name, "victim", s.victim.name, "second", s.second.name, "lasts", e.lasts, "variant", e.variant)
	happened := e.kind.inject(s)
	w.log.Info("fault ends", "kind", e.kind.name, "victim", s.victim.name, "happened", happened)
	if happened {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.injected[e.kind.name]++
	}
}

// members returns the machines whose nodes belong to the cluster, including those that are
// down.
func (w *world) members() []*machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return !m.member.Load() })
}

// violate records the violation of a guarantee.
func (w *world) violate(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	w.log.Error("VIOLATION", "what", text)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.violations = append(w.violations, fmt.Sprintf("at %.3fs: %s", time.Since(w.began).Seconds(), text))
}

// countBatched counts a command that ran in its batch, as one of batchCases.
func (w *world) countBatched(name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batched[name]++
}

// take counts that the run has taken a path.
func (w *world) take(p path) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.taken[p]++
}

func (w *world) failed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.violations) > 0
}

// eventually waits until the given function succeeds, and records a violation if the wait takes
// longer than progressBound. The result is false if the run has had any violation.
func (w *world) eventually(what string, check func(context.Context) error) bool {
	logged := time.Now()
	err := poll(progressBound, 250*time.Millisecond, func(ctx context.Context) error {
		if w.failed() {
			return nil
		}
		err := check(ctx)
		if err != nil && time.Since(logged) > 10*time.Second {
			logged = time.Now()
			w.log.Info("still waiting", "until", what, "err", err)
			w.logReplicas()
		}
		return err
	})
	if err != nil {
		w.violate("waited %v in vain until %s: %v", progressBound, what, err)
	}
	w.log.Info("checked", "what", what)
	return !w.failed()
}

// poll calls the given function until it succeeds or the time limit has passed, and returns the
// function's last result.
func poll(limit, every time.Duration, check func(context.Context) error) error {
	for began := time.Now(); ; pass(max(every, time.Since(began)/20)) {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		err := check(ctx)
		cancel()
		if err == nil || time.Since(began) >= limit {
			return err
		}
	}
}

// logger returns a logger whose timestamps are relative to the start of the run.
func (w *world) logger(who string) *slog.Logger {
	return slog.New(slog.NewTextHandler(w.output, &slog.HandlerOptions{ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey && groups == nil && a.Value.Kind() == slog.KindTime {
			return slog.String("t", fmt.Sprintf("%.3f", a.Value.Time().Sub(w.began).Seconds()))
		}
		return a
	}})).With("by", who)
}

// pass sleeps in simulated time.
func pass(d time.Duration) { time.Sleep(d) }

// A claim gives one fault at a time exclusive access to a resource. Unlike a mutex, a claim does
// not stop the synctest bubble's clock while a goroutine waits for the claim.
type claim chan struct{}

func newClaim() claim { return make(claim, 1) }

func (c claim) try() bool {
	select {
	case c <- struct{}{}:
		return true
	default:
		return false
	}
}

func (c claim) take()    { c <- struct{}{} }
func (c claim) release() { <-c }
