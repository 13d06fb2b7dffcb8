//go:build long

package sim_test

import (
	"cmp"
	"flag"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

var timeFlag = flag.Duration("sim.time", 0, "run only TestFreshSeeds, and for so long")

func TestMain(m *testing.M) {
	flag.Parse()
	if *timeFlag != 0 && flag.Lookup("test.run").Value.String() == "" {
		_ = flag.Set("test.run", "^TestFreshSeeds$")
	}
	m.Run()
}

// TestFreshSeeds starts new seeds for a minute, or for -sim.time. If QUERN_SEED selects the seeds, it
// repeats them for that long, or runs them once with the overlay. Otherwise every second run has a standalone node.
func TestFreshSeeds(t *testing.T) {
	all := slices.Collect(seeds.Each(t, 1_000_000))
	end := time.Now().Add(cmp.Or(*timeFlag, time.Minute))
	runCampaign(t, func(c *campaign) (uint64, bool) {
		seed := all[c.started%len(all)]
		if replay.Enabled() && os.Getenv(seeds.Variable) != "" {
			return seed, c.started < len(all)
		}
		if os.Getenv(seeds.Variable) == "" {
			seed = all[c.started/2%len(all)] + uint64(c.started%2)*standaloneSeeds
		}
		return seed, c.started == 0 || time.Now().Before(end)
	})
}

const (
	// leastBatched is how often the runs together must reach each of batchCases.
	leastBatched = 10
	// maxTries is the number of suitable plans after which a goal is considered unreachable. Most suitable
	// plans reach their goal, so chance cannot explain so many misses.
	maxTries = 30
)

// A goal is something that the simulation must be able to make happen.
type goal struct {
	name    string
	suits   func(plan) bool
	reached func(sum report) bool
	tries   int
}

func allGoals() (goals []*goal) {
	add := func(suits func(plan) bool, paths ...path) {
		for _, p := range paths {
			reached := func(sum report) bool { return sum.Taken[p] > 0 }
			goals = append(goals, &goal{name: string(p), suits: suits, reached: reached})
		}
	}
	restores := func(p plan) bool { return p.secondSchedule != nil && p.newShards == 0 }
	add(func(p plan) bool { return p.nodes >= largeNodes }, tableExcerpt, timedTakeover, fewPolls, answeredChallenge, endedSession)
	add(func(p plan) bool { return p.lastingOutage != nil && p.shards == 16 },
		refusedCommit, unclearCommit, heldCommit, partialRaise, refusedConfirmation, failedRead, placementByServer)
	add(func(p plan) bool { return restores(p) && p.nodes < p.maxNodes }, followedRestore, forgottenNode)
	add(func(p plan) bool { return p.uses(fleet) }, scaledIn, shrunkFleet)
	add(func(p plan) bool { return p.uses(quernUpgrade) }, completedUpgrade)
	add(func(p plan) bool { return p.uses(secondConsul) }, namedRival)
	add(func(p plan) bool { return p.uses(damagedFiles) }, rebuiltReplica)
	add(func(p plan) bool { return p.newShards != 0 }, exportedMessages)
	add(func(p plan) bool { return p.uses(badRelease) }, fixedFault, refusedStart, purgedRetry, compactedReplica)
	add(func(p plan) bool { return p.has(&jumpForward) && !p.has(&correctClock) }, followedClock)
	add(func(p plan) bool { return p.continuous != nil }, restoredTime, equalReplay, nextShipper, rivalShippers)
	add(func(p plan) bool { return p.has(&loseTarget) && p.replica.LogKeepBytes == shortLog }, closedGap, refusedTime)
	add(func(p plan) bool { return p.continuous != nil && restores(p) }, wentBack)
	add(func(p plan) bool { return p.has(&makeReadOnly) }, frozenAccounts)
	add(func(p plan) bool { return p.uses(favorsJoints) && p.uses(onLeader) && p.lanes == 0 }, leaderJoint, fencedJoint, struckJoint, messageAhead, carriedMessage)
	add(func(p plan) bool { return p.uses(onLeader) && p.lanes > 0 }, soleOwnerLost)
	add(func(p plan) bool { return p.lanes == 0 && !p.uses(onLeader) }, replicatedJoint, heldGrains)
	add(func(p plan) bool { return p.uses(favorsJoints) && p.entryCache != 1 }, fetchedEntries)
	add(func(p plan) bool { return p.uses(smallFragments) && p.lanes == 0 }, splitLock)
	add(func(p plan) bool { return p.lanes == 0 }, inheritedProof, mergedPage, peekedRow, gatheredKey, stampedPoll)
	add(func(p plan) bool { return p.uses(rushedWaits) }, passedWait)
	add(func(p plan) bool { return p.uses(crowding) }, shedCall)
	add(func(p plan) bool { return p.uses(crowding) && p.uses(favorsJoints) }, costlyTransaction)
	add(func(p plan) bool { return p.uses(mixedWorkflows) }, blockedRun)
	add(func(plan) bool { return true }, compensatedRun, revivedJob, fullQueue)
	add(func(plan) bool { return true }, calmStop, movedResult, movedMoney, tokenTakenOver)
	for _, name := range batchCases() {
		goals = append(goals, &goal{
			name:    name + " in a batch",
			suits:   func(p plan) bool { return p.uses(ampleMemory) },
			reached: func(sum report) bool { return sum.Batched[name] >= leastBatched },
		})
	}
	return goals
}

// batchCases returns the cases that the fixed seeds must run in a batch. Any command may continue as
// a single operation and still get the right reply, so no other check would notice if all did.
func batchCases() (cases []string) {
	for _, kind := range []string{"built-in", "user"} {
		for _, command := range []string{"read", "numbered", "keyed"} {
			cases = append(cases, kind+" "+command+" direct", kind+" "+command+" forwarded")
		}
		cases = append(cases, kind+" numbered repeated", kind+" keyed repeated")
	}
	return cases
}

// TestRarePaths runs new seeds until they have reached every goal. It skips the seeds whose plans cannot
// reach a missing goal.
func TestRarePaths(t *testing.T) {
	seed, missing := seeds.One(t), allGoals()
	runCampaign(t, func(c *campaign) (uint64, bool) {
		missing = slices.DeleteFunc(missing, func(g *goal) bool { return g.reached(c.sum) })
		if len(missing) == 0 {
			return 0, false
		}
		next := slices.MinFunc(missing, func(a, b *goal) int { return cmp.Compare(a.tries, b.tries) })
		if next.tries >= maxTries {
			return 0, false
		}
		p := findPlan(seed, next.suits)
		seed = p.seed + 1
		for _, g := range missing {
			if g.suits(p) {
				g.tries++
			}
		}
		return p.seed, true
	})
	if t.Failed() {
		return
	}
	for _, g := range missing {
		t.Errorf("none of %d suitable plans reached the goal %q", g.tries, g.name)
	}
}

// findPlan returns the first suitable plan, from the given seed on, that is cheap and runs all workloads.
func findPlan(seed uint64, suits func(plan) bool) plan {
	for ; ; seed++ {
		p := drawPlan(seed)
		cheap := p.shards <= 16 && p.thinkTime >= 500*time.Millisecond
		if cheap && p.dedup.Retention != briefRetention && suits(p) {
			return p
		}
	}
}
