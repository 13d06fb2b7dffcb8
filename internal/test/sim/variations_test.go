package sim_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cespare/xxhash/v2"
)

// A variation is something that only some plans have. Each is drawn from the seed and its own name, so
// it depends on another variation only if its fields say so, and a new one changes no other draw.
type variation struct {
	name string
	// cluster and standalone are the percentages of those seeds that draw the variation.
	cluster, standalone uint64
	// A plan that has drawn the variation has it only together with needs, and without all of unless.
	needs  *variation
	unless []*variation
}

// variations has each variation after those that it depends on.
var variations []*variation

func vary(v variation) *variation {
	variations = append(variations, &v)
	return &v
}

func anyOf(all ...*variation) []*variation { return all }

// The stores and the machines.
var (
	severalServers = vary(variation{name: "several servers", cluster: 17})
	oneServer      = vary(variation{name: "one server", cluster: 6, unless: anyOf(severalServers)})
	memoryStore    = vary(variation{name: "memory store", standalone: 20})
	largeCluster   = vary(variation{name: "large cluster", cluster: 6})
	// Up to nine machines in three zones come and go. The checks are about voters, and set the size themselves.
	fleet = vary(variation{name: "fleet", cluster: 16, unless: anyOf(severalServers, oneServer, largeCluster)})
)

// The settings of the nodes.
var (
	// A command runs in its batch only if its grain is resident and its idempotency key is known to be
	// new. Any one of three limits can prevent that, so few plans would allow it by chance.
	ampleMemory = vary(variation{name: "ample memory", cluster: 33})
	// Neither a lack of memory nor a handler that hangs makes transactions use holds.
	favorsJoints = vary(variation{name: "favored joints", cluster: 27, unless: anyOf(severalServers)})
	// Nearly all processes want the shards on one node.
	onLeader = vary(variation{name: "shards on one node", cluster: 33})
	// The results of idempotency keys expire within seconds, so most workloads, such as jointTransfers, cannot run.
	briefResults = vary(variation{name: "brief retention", cluster: 16, unless: anyOf(favorsJoints)})
	// The founders run the previous release of Quern until they restart. Only replicas keep a stopped node a member.
	quernUpgrade = vary(variation{name: "upgrade of Quern", cluster: 25, unless: anyOf(severalServers, oneServer)})
	// Most processes have an interceptor.
	interceptors = vary(variation{name: "interceptors", cluster: 14})
	// Even two or three holders or waiters of a lock are stored in fragments.
	smallFragments = vary(variation{name: "small fragments of locks", cluster: 67, standalone: 67})
	// The nodes commit as if they had many idle processors.
	parallelCommits = vary(variation{name: "parallel commits", cluster: 62, standalone: 62})
	// The shards use up their numbers during the faults.
	oldShards = vary(variation{name: "old shards", cluster: 47, standalone: 47})
	year2038  = vary(variation{name: "year 2038", cluster: 16, standalone: 16})
	// The node admits only a few calls at a time.
	narrowAdmission = vary(variation{name: "narrow admission", standalone: 14})
	// Every second process rejects batches, as the first release does.
	unbatched = vary(variation{name: "no batches", standalone: 33})
)

// The workloads.
var (
	// The clients stop before the faults do.
	idleClients  = vary(variation{name: "idle clients", cluster: 33})
	hangingCalls = vary(variation{name: "handlers that hang", cluster: 33, unless: anyOf(favorsJoints, briefResults)})
	// The workload waitingCalls runs, which makes more calls than a narrow node admits.
	rushedWaits = vary(variation{name: "rushed waits", cluster: 35, standalone: 35, unless: anyOf(narrowAdmission, briefResults)})
	// The workload floods runs. Messages run ahead only between the shards of a durable store.
	floodsOfMessages = vary(variation{name: "floods of messages", cluster: 40, standalone: 40, unless: anyOf(briefResults, memoryStore)})
	// Inboxes are read in tiny pages, and overflow within moments.
	smallInboxes = vary(variation{name: "small inboxes", cluster: 70, standalone: 70, needs: floodsOfMessages})
	// The workload jobGraphs runs, with inboxes that are too small for floods.
	graphsOfJobs = vary(variation{name: "graphs of jobs", cluster: 60, standalone: 60, unless: anyOf(briefResults, floodsOfMessages)})
	// The workload indexes runs on a standalone node, as it does in nearly every cluster. Its watches would fill a narrow node.
	standaloneQueries = vary(variation{name: "queries on a standalone node", standalone: 33, unless: anyOf(narrowAdmission)})
	// Half of all processes have the older workflow until the check.
	mixedWorkflows = vary(variation{name: "mixed workflows", cluster: 50})
	// Only the newer program tracks the changes of the kind Advert.
	lateTracking = vary(variation{name: "late tracking of changes", cluster: 50})
)

// The second phases, of which a run has at most one.
var (
	// The model of a shared store has no backups.
	restoredBackup = vary(variation{name: "restored backup", cluster: 17, unless: anyOf(severalServers, oneServer)})
	// With a brief retention, no workload sends messages, and results would expire during the export.
	resharding      = vary(variation{name: "new number of shards", cluster: 14, unless: anyOf(restoredBackup, briefResults)})
	expiredSessions = vary(variation{name: "expired sessions", standalone: 14})
)

// The faults of the first phase.
var (
	crowding          = vary(variation{name: "overload", cluster: 33, unless: anyOf(briefResults)})
	slowConsulInStorm = vary(variation{name: "slow Consul among the faults", cluster: 33})
	linksInStorm      = vary(variation{name: "bad links among the faults", cluster: 33})
	// One server stays down after the other faults. The checks during the outage make calls.
	longOutage = vary(variation{name: "lasting outage", cluster: 80, needs: severalServers, unless: anyOf(idleClients)})
	// The command needs all shards.
	readOnlyPeriod = vary(variation{name: "read-only period", cluster: 18, standalone: 18, unless: anyOf(longOutage)})
	// The model of a shared store has no clock, a new store starts its time anew, and a brief retention would
	// end with every jump.
	wrongClocks = vary(variation{
		name: "wrong clocks", cluster: 14, standalone: 14, unless: anyOf(severalServers, oneServer, resharding, briefResults),
	})
	roughStreams   = vary(variation{name: "rough streams", standalone: 70})
	failingCommits = vary(variation{name: "failing commits", standalone: 33, needs: roughStreams, unless: anyOf(memoryStore)})
	lostSessions   = vary(variation{name: "forgotten sessions", standalone: 28})
	closedClients  = vary(variation{name: "closed clients", standalone: 12})
)

// The backups that the nodes write by themselves.
var (
	// The check of a restore needs the workload payments, and compares the times of its calls with those in the log.
	continuousBackup = vary(variation{
		name: "continuous backup", cluster: 25, standalone: 90,
		unless: anyOf(severalServers, oneServer, memoryStore, resharding, briefResults, wrongClocks, roughStreams),
	})
	// Each node writes to its own disk, so the nodes can have no other target, and a restore would start the schedule anew.
	scheduledBackups = vary(variation{
		name: "scheduled backups", cluster: 33, unless: anyOf(severalServers, oneServer, restoredBackup, continuousBackup),
	})
)

// The checks after the other faults.
var (
	slowNode     = vary(variation{name: "slow node", cluster: 25, unless: anyOf(severalServers, oneServer)})
	lastingLinks = vary(variation{name: "lasting bad links", cluster: 50})
	// world.checkTakeover runs even in a small cluster.
	challenges   = vary(variation{name: "challenges", cluster: 17})
	damagedFiles = vary(variation{name: "damaged files", cluster: 33, unless: anyOf(severalServers, oneServer)})
	// A node crashes while Consul's writes are slow.
	slowTakeover = vary(variation{name: "takeover with slow writes", cluster: 25})
	// One node uses another Consul for a while.
	secondConsul = vary(variation{name: "second Consul", cluster: 25})
	// world.checkStops drains a node instead of restarting it.
	drainedTasks = vary(variation{name: "drain during tasks", cluster: 50})
	// The run ends with a faulty release and its fix.
	badRelease = vary(variation{name: "faulty release", cluster: 25})
)

func (v *variation) String() string { return v.name }

// dice returns the source of the variation's own choices in a plan.
func (v *variation) dice(seed uint64) dice { return newDice(seed, xxhash.Sum64String(v.name)) }

func (v *variation) percent(seed uint64) uint64 {
	if seed >= standaloneSeeds {
		return v.standalone
	}
	return v.cluster
}

// drawVariations returns the variations of a seed.
func drawVariations(seed uint64) (drawn []*variation) {
	has := func(v *variation) bool { return slices.Contains(drawn, v) }
	for _, v := range variations {
		possible := (v.needs == nil || has(v.needs)) && !slices.ContainsFunc(v.unless, has)
		if possible && xxhash.Sum64String(fmt.Sprint(seed, " ", v.name))%100 < v.percent(seed) {
			drawn = append(drawn, v)
		}
	}
	return drawn
}

func (p plan) uses(v *variation) bool { return slices.Contains(p.variations, v) }

// excludes reports whether the fields of v, or of a variation that it needs, rule out the other.
func (v *variation) excludes(other *variation) bool {
	if v == nil || other == nil {
		return false
	}
	return slices.Contains(v.unless, other) || v.needs.excludes(other) || v.excludes(other.needs)
}

// TestVariationsAreIndependent checks that any two variations meet in some plan, unless one rules out the other.
func TestVariationsAreIndependent(t *testing.T) {
	for _, first := range []uint64{0, standaloneSeeds} {
		met := make(map[[2]*variation]bool)
		for seed := first; seed < first+5000; seed++ {
			drawn := drawVariations(seed)
			for _, a := range drawn {
				for _, b := range drawn {
					met[[2]*variation{a, b}] = true
				}
			}
		}
		for i, a := range variations {
			for _, b := range variations[:i+1] {
				want := a.percent(first) > 0 && b.percent(first) > 0 && !a.excludes(b) && !b.excludes(a)
				if got := met[[2]*variation{a, b}]; got != want {
					t.Errorf("from seed %d on, %q and %q meet: %t, want %t", first, a, b, got, want)
				}
			}
		}
	}
}

// The seeds that run without the tag long. A cluster costs many seconds, so these were chosen for having all
// variations in a few cheap plans. TestSimulation runs the first, and TestFixedSeeds the others.
var fixedClusters = []uint64{657, 136, 214, 144, 371, 279, 129, 702}

// fixedStandalones is the number of seeds that TestStandalone runs without the tag long.
const fixedStandalones = 24

func TestFixedSeedsHaveAllVariations(t *testing.T) {
	var standalones []uint64
	for i := range uint64(fixedStandalones) {
		standalones = append(standalones, standaloneSeeds+1+i)
	}
	for _, all := range [][]uint64{fixedClusters, standalones} {
		for _, v := range variations {
			uses := func(seed uint64) bool { return slices.Contains(drawVariations(seed), v) }
			if v.percent(all[0]) > 0 && !slices.ContainsFunc(all, uses) {
				t.Errorf("none of the seeds %v has the variation %q", all, v)
			}
		}
	}
}
