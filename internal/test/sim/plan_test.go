package sim_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/storage/replicated"
)

// stormTime is the length of the period in which faults begin.
const stormTime = 40 * time.Second

// A plan is everything that a seed determines.
type plan struct {
	seed       uint64
	variations []*variation
	settings

	// standalone is nil if the plan has a cluster.
	standalone *standaloneSettings
	// The first field has the faults of the first phase. The second phase runs only after a restore, a
	// change of the number of shards, or the expiry of a standalone node's sessions.
	schedule, secondSchedule []event
	// newShards, if not zero, is the number of shards of the cluster that replaces the first one.
	newShards uint32
	// lastingOutage, if not nil, begins in the first phase and outlasts all other faults.
	lastingOutage *plannedOutage
	// idleFrom, if not zero, is the time in the first phase at which the clients stop. The cluster
	// must then recover without any calls from the clients. Such calls cause traffic between the
	// nodes, which could mask a bug.
	idleFrom time.Duration
	// tearsJoints plants a bug: the replicated store gets the batches of a joint as independent ones.
	tearsJoints bool
	// keepsMovedTask plants a bug: one commit that has the result of a moved attempt does not delete the task, and seems to fail.
	keepsMovedTask bool
	// losesEntries plants a bug: each read of a global index lacks its first key.
	losesEntries bool
	// keepsRows plants a bug: a lookup in memory repeats the first value that it has found for its key.
	keepsRows bool
	// continuous is nil unless the nodes have continuous backup. A cluster's second phase then follows a
	// restore to a time.
	continuous *continuity
}

// A plannedOutage is the failure of a server that stays down; see world.stormWithOutage.
type plannedOutage struct {
	at    time.Duration
	lane  int
	hangs bool
	// emptiesConsul is true if Consul loses its data when a node is lost during the outage.
	emptiesConsul bool
}

type settings struct {
	nodes      int // the initial number of nodes
	maxNodes   int
	lanes      int // the number of servers of a shared store, or 0 for the replicated store
	shards     uint32
	resident   int
	budget     int64
	entryCache int
	taskLimit  int  // the number of tasks that a node runs at the same time; it runs four times as many slow handlers
	confirmed  bool // reads are confirmed by the store
	standby    bool // the first node is drained before the faults begin, so that it holds only a replica
	mixed      bool // some nodes start with the older program
	mail       actors.MailLimits
	dedup      actors.DedupLimits // the field Retention is either zero or briefRetention
	replica    replicated.Limits
	lostAfter  time.Duration
	slowStage  replicated.Stage // a rare stage that sometimes hangs while faults are injected, or empty
	latency    time.Duration
	syncTime   time.Duration
	thinkTime  time.Duration // a worker's longest pause between two operations
	accounts   int
	processors int
}

// An event is one fault in a schedule. Not every kind of fault uses every field.
type event struct {
	at, lasts time.Duration
	kind      *fault
	// If this message is not empty, the event is delayed until a node logs it. The delay is at
	// most the timeout cuePatience.
	cue string
	// These two fields select two different nodes among the members at the time of the event. If
	// event.leader is true, the first of the two nodes is the Raft leader instead.
	node, other int
	leader      bool
	// The seed for the fault's remaining random choices.
	variant int
}

// dice is one goroutine's source of random choices.
type dice struct{ *rand.Rand }

func newDice(seed, stream uint64) dice { return dice{rand.New(rand.NewPCG(seed, stream))} }

func oneOf[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

// upTo returns a random duration between zero and the given maximum, in whole milliseconds.
func (d dice) upTo(most time.Duration) time.Duration {
	return time.Duration(d.Int64N(most.Milliseconds()+1)) * time.Millisecond
}

func drawPlan(seed uint64) plan {
	if seed >= standaloneSeeds {
		return drawStandalonePlan(seed)
	}
	d := newDice(seed, 0)
	p := plan{seed: seed, variations: drawVariations(seed), settings: drawSettings(d)}
	p = p.withVariedSettings().withInboxes().withJobGraphs()
	faults := families
	if p.lanes > 0 {
		faults = slices.Clone(families)
		faults[diskFamily] = serverFaults
	}
	p.schedule = drawSchedule(d, faults, stormTime)
	p.mixed = slices.ContainsFunc(p.schedule, func(e event) bool { return e.kind == &changeProgram })
	p = p.withVariedFaults().withSecondPhase(faults)
	if p.uses(fleet) {
		p = p.withFleet()
	}
	if p.uses(wrongClocks) {
		p = p.withClockFaults(stormTime)
	}
	if p.uses(continuousBackup) {
		p = p.withContinuousBackup(stormTime)
	}
	if p.uses(onLeader) || p.uses(favorsJoints) {
		p = p.withJointFaults(stormTime)
	}
	if p.uses(readOnlyPeriod) {
		p = p.withReadOnly(stormTime)
	}
	slices.SortFunc(p.schedule, byTime)
	return p
}

// withVariedSettings returns a cluster's plan with the settings that its variations require.
func (p plan) withVariedSettings() plan {
	if p.uses(severalServers) {
		p.lanes = 2 + severalServers.dice(p.seed).IntN(3)
	}
	if p.uses(oneServer) {
		p.lanes = 1
	}
	if p.uses(largeCluster) {
		p.nodes = largeNodes + largeCluster.dice(p.seed).IntN(2)
		p.maxNodes = largeNodes + 2
		p.shards = max(p.shards, 16)
	}
	if p.uses(briefResults) {
		p.dedup.Retention = briefRetention
	}
	if p.uses(ampleMemory) || p.uses(favorsJoints) {
		p.resident = 100_000
		p.budget = 1 << 30
	}
	if p.uses(ampleMemory) {
		p.dedup.FilterBytes = 0
	}
	if p.uses(slowNode) && p.replica.InflightMessages == 1 {
		p.replica.AppendBytes = 0 // over slow links, one small append for each round trip never catches up with the load
	}
	if p.uses(idleClients) {
		p.idleFrom = stormTime - idleClients.dice(p.seed).upTo(stormTime/2)
	}
	return p
}

// withVariedFaults returns a cluster's plan with the faults of its simpler variations.
func (p plan) withVariedFaults() plan {
	if p.lanes > 0 {
		p.schedule = append(p.schedule, drawServerFaults(newDice(p.seed, 2))...)
	}
	if d := longOutage.dice(p.seed); p.uses(longOutage) {
		p.lastingOutage = &plannedOutage{at: stormTime - d.upTo(stormTime/2), lane: d.IntN(p.lanes), hangs: d.oneIn(2), emptiesConsul: d.oneIn(2)}
	}
	if d := largeCluster.dice(p.seed); p.uses(largeCluster) {
		p.schedule = append(p.schedule, event{at: d.upTo(stormTime), lasts: 6 * time.Second, kind: &countPolls})
	}
	if d := crowding.dice(p.seed); p.uses(crowding) {
		p.schedule = append(p.schedule, event{at: d.upTo(stormTime / 3), lasts: 4 * time.Second, kind: &overload, variant: d.IntN(1 << 10)})
	}
	if d := slowConsulInStorm.dice(p.seed); p.uses(slowConsulInStorm) {
		p.schedule = append(p.schedule, event{at: d.upTo(stormTime), lasts: d.upTo(stormTime / 2), kind: &slowConsul, variant: d.IntN(1 << 10)})
	}
	if d := linksInStorm.dice(p.seed); p.uses(linksInStorm) {
		p.schedule = append(p.schedule, event{
			at: d.upTo(stormTime), lasts: d.upTo(stormTime / 2), kind: &badLinks, node: d.IntN(60), other: d.IntN(60), variant: d.IntN(1 << 10),
		})
	}
	return p
}

// withSecondPhase returns a cluster's plan with what follows its first phase, if anything does.
func (p plan) withSecondPhase(faults [][]*fault) plan {
	switch {
	case p.uses(restoredBackup):
		d := restoredBackup.dice(p.seed)
		p.schedule = append(p.schedule, event{at: d.upTo(stormTime), kind: &takeBackup, node: d.IntN(60)})
		p.secondSchedule = drawSchedule(d, faults, stormTime/4)
	case p.uses(resharding):
		d := resharding.dice(p.seed)
		p.newShards = oneOf(d, slices.DeleteFunc([]uint32{1, 2, 4, 8, 16, 64}, func(n uint32) bool { return n == p.shards })...)
		p.secondSchedule = drawSchedule(d, faults, stormTime/8)
	case p.uses(continuousBackup):
		if d := continuousBackup.dice(p.seed); d.oneIn(4) {
			p.secondSchedule = drawSchedule(d, faults, stormTime/4)
		}
	}
	return p
}

// drawServerFaults draws every kind of fault of a server once, because a schedule has only a few kinds.
func drawServerFaults(d dice) (events []event) {
	for _, kind := range serverFaults {
		events = append(events, event{
			at: d.upTo(stormTime * 3 / 4), lasts: 2*time.Second + d.upTo(stormTime/4), kind: kind, node: d.IntN(60), other: d.IntN(60), variant: d.IntN(1 << 10),
		})
	}
	return events
}

func byTime(a, b event) int { return cmp.Compare(a.at, b.at) }

func drawSettings(d dice) settings {
	const ms = time.Millisecond
	s := settings{
		nodes:      oneOf(d, 3, 3, 4, 5, 5),
		maxNodes:   5,
		shards:     oneOf[uint32](d, 2, 2, 4, 4, 8, 8, 16, 16, 64, 256),
		resident:   oneOf(d, 8, 8, 100, 100_000),
		budget:     oneOf[int64](d, 4<<10, 64<<10, 1<<30, 1<<30),
		entryCache: oneOf(d, 1, 1, 8<<10, 0),
		taskLimit:  oneOf(d, 1, 3, 0),
		confirmed:  d.oneIn(6),
		standby:    d.oneIn(3),
		mail: actors.MailLimits{
			Delivery: oneOf(d, 1, 3, 0), Backlog: oneOf(d, 4, 30, 0), FirstRetry: oneOf(d, 10*ms, 100*ms, 0), Chain: runawayChain,
			Window: oneOf(d, 1, 4, 16, 0),
		},
		dedup: actors.DedupLimits{
			Page: oneOf(d, 1, 3, 0), FilterBytes: oneOf(d, 1, 0, 0), HeldBytes: oneOf(d, 300, 0, 0),
		},
		replica: replicated.Limits{
			TailBytes:        oneOf[uint32](d, 8<<10, 8<<10, 64<<10, 1<<20),
			LogFileBytes:     oneOf[uint32](d, 4<<10, 32<<10), // Keep the files small, because an in-memory sync copies the whole file.
			CacheBytes:       1 << 20,
			LogKeepBytes:     oneOf[uint32](d, 1, 1, 32<<10, 0),
			InflightMessages: oneOf[uint32](d, 1, 4, 32, 0),
			AppendBytes:      oneOf[uint32](d, 1, 4<<10, 0),
			ApplyBytes:       oneOf[uint32](d, 1, 4<<10, 0, 0),
		},
		lostAfter:  oneOf(d, 3*time.Second, 0, 0),
		slowStage:  oneOf(d, "", replicated.StageInstall, replicated.StageChange),
		latency:    oneOf(d, ms/5, ms, 5*ms),
		syncTime:   oneOf(d, ms/2, 2*ms, 10*ms),
		thinkTime:  oneOf(d, 200*ms, 500*ms, 1000*ms),
		accounts:   oneOf(d, 3, 8, 24),
		processors: oneOf(d, 1, 1, 1, 2),
	}
	// A lagging replica catches up only if replication is faster than the load writes. If only one
	// small append is sent per round trip, the round trips must therefore be short.
	if s.replica.InflightMessages == 1 && s.replica.AppendBytes != 0 {
		s.latency, s.syncTime = min(s.latency, ms), min(s.syncTime, 2*ms)
	}
	return s
}

// drawKinds chooses a few kinds of faults. The result may contain duplicates.
func drawKinds(d dice, families [][]*fault) (kinds []*fault) {
	for len(kinds) < 2 {
		for _, family := range families {
			for range oneOf(d, 0, 0, 1, 1, 2) {
				kinds = append(kinds, oneOf(d, family...))
			}
		}
		if operations := families[len(families)-1]; d.oneIn(2) { // Operator actions change the cluster more than other faults do, so operator actions get an extra chance to be chosen.
			kinds = append(kinds, oneOf(d, operations...))
		}
	}
	return kinds
}

// drawSchedule draws events of a few kinds. Events of the same kind are similar: most have about
// the same duration, and all events of a kind may hit the same machine, so that the other machines
// keep a majority.
func drawSchedule(d dice, families [][]*fault, length time.Duration) (events []event) {
	type habit struct {
		scale time.Duration
		node  int // negative to choose a node for each event
	}
	scales := []time.Duration{200 * time.Millisecond, 2 * time.Second, 6 * time.Second, 20 * time.Second, 20 * time.Second}
	kinds, cue, habits := drawKinds(d, families), oneOf(d, cues...), make(map[*fault]habit)
	for _, kind := range kinds {
		habits[kind] = habit{oneOf(d, scales...), oneOf(d, -1, -1, 0, d.IntN(3))}
	}
	for range int(length/time.Second) * (2 + d.IntN(5)) / 8 {
		e := event{
			at: d.upTo(length), kind: oneOf(d, kinds...), cue: oneOf(d, "", cue),
			node: d.IntN(60), other: d.IntN(60), leader: d.oneIn(4), variant: d.IntN(1 << 10),
		}
		h := habits[e.kind]
		if d.oneIn(3) {
			h.scale = oneOf(d, scales[:3]...)
		}
		e.lasts = h.scale/4 + d.upTo(h.scale*3/4)
		if h.node >= 0 {
			e.node, e.leader = h.node, false
		}
		events = append(events, e)
	}
	slices.SortFunc(events, byTime)
	return events
}

func (p plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d\nvariations %q\n", p.seed, p.variations)
	fmt.Fprintf(&b, "nodes %d, standby %t, shards %d, resident limit %d, memory budget %d, entry cache %d, task limit %d, confirmed reads %t, mixed programs %t, voters lost after %v\n",
		p.nodes, p.standby, p.shards, p.resident, p.budget, p.entryCache, p.taskLimit, p.confirmed, p.mixed, p.lostAfter)
	if p.standalone != nil {
		fmt.Fprintf(&b, "standalone %+v\n", *p.standalone)
	}
	if p.continuous != nil {
		fmt.Fprintf(&b, "continuous backup %+v\n", *p.continuous)
	}
	fmt.Fprintf(&b, "servers %d, lasting outage %+v, new number of shards %d\n", p.lanes, p.lastingOutage, p.newShards)
	fmt.Fprintf(&b, "latency %v, sync %v, slow stage %q, think time %v, idle from %v, accounts %d, processors %d\nmail %+v\nidempotency keys %+v\nreplica %+v\nschedule:",
		p.latency, p.syncTime, p.slowStage, p.thinkTime, p.idleFrom, p.accounts, p.processors, p.mail, p.dedup, p.replica)
	for _, e := range p.schedule {
		fmt.Fprintf(&b, "\n  %v", e)
	}
	for _, e := range p.secondSchedule {
		fmt.Fprintf(&b, "\n  %v, in the second phase", e)
	}
	return b.String()
}

func (e event) String() string {
	target := fmt.Sprint("node ", e.node)
	if e.leader {
		target = "the leader"
	}
	text := fmt.Sprintf("%7.3fs %s for %v (%s, other %d, variant %d)", e.at.Seconds(), e.kind.name, e.lasts, target, e.other, e.variant)
	if e.cue != "" {
		text += fmt.Sprintf(", on the cue %q", e.cue)
	}
	return text
}
