package sim_test

import (
	"flag"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	host "github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/test/rig/replay"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

const (
	// runLimit is the simulated time after which a run is considered hung.
	runLimit = time.Hour
	// stallLimit is the real time for which the bubble's clock may stand still before a run is considered hung.
	stallLimit = time.Minute
	// beatsPerDigest is how often the log gets the digest so far, which shows where two runs part.
	beatsPerDigest = 10
)

var keepFlag = flag.Bool("sim.keep", false, "keep the logs of the seeds that pass too")

// A path is something that only some plans can make happen.
type path string

const (
	refusedCommit       path = "refused commit"
	unclearCommit       path = "unclear commit"
	heldCommit          path = "commit held by a move"
	partialRaise        path = "partial raise"
	refusedConfirmation path = "refused confirmation"
	failedRead          path = "failed read"
	placementByServer   path = "placement by server"
	tableExcerpt        path = "excerpt of the table"
	timedTakeover       path = "timed takeover"
	answeredChallenge   path = "answered challenge"
	endedSession        path = "session ended after a challenge"
	namedRival          path = "report of a second Consul"
	fewPolls            path = "polls of a few peers"
	exportedMessages    path = "export with messages"
	movedMoney          path = "transaction across shards"
	jointCommit         path = "commit in a joint"
	followedRestore     path = "restore with followers"
	forgottenNode       path = "restore with a forgotten node"
	fixedFault          path = "faulty release and its fix"
	refusedStart        path = "start that is refused because of its types"
	completedUpgrade    path = "upgrade of the last node"
	purgedRetry         path = "retry after a purge"
	compactedReplica    path = "compaction of a replica"
)

// A report is the result of a run.
type report struct {
	Operations int            // the number of client calls
	Faults     map[string]int // the number of injected faults, by kind
	Batched    map[string]int // the number of commands that ran in their batches; see batchCases
	Taken      map[path]int   // how often the run took each path
	Violations []string
	Digest     string // of the history; see world.digest
}

// TestSimulation runs one seed of a cluster. It is also the test that the process of any seed runs.
func TestSimulation(t *testing.T) {
	replay.Serve(t, func(seed uint64) report {
		var beats atomic.Int64
		go watchClock(&beats)
		return runHere(t, drawPlan(seed), os.Stderr, func() { beats.Add(1) })
	})
	replay.SkipIfLeftToOverlay(t)
	for _, seed := range chosenSeeds(t, fixedClusters[:1]) {
		runLogged(t, drawPlan(seed), runQuickly)
	}
}

// runQuickly runs a plan in the test's own process, unless it can repeat in a new one.
func runQuickly(t *testing.T, p plan, log *os.File) report {
	t.Helper()
	if replay.Enabled() {
		return runApart(t, p, log)
	}
	return runHere(t, p, log, func() {})
}

// runApart runs a plan in a new process.
func runApart(t *testing.T, p plan, log *os.File) report {
	t.Helper()
	r, err := replay.Spawn[report](t, "TestSimulation", p.seed, log)
	if err != nil {
		r.Violations = []string{fmt.Sprintf("%v\nthe log ends with its stacks", err)}
	}
	return r
}

// watchClock runs outside the bubble, and exits the process if the bubble's clock stops advancing. A process that
// merely gets little of a busy machine is neither idle for stallLimit, nor does it compute for half that time.
func watchClock(beats *atomic.Int64) {
	const idle = 100 * time.Millisecond
	var atLastBeat time.Duration
	for {
		last, before := beats.Load(), host.CPUTime()
		time.Sleep(stallLimit)
		now := host.CPUTime()
		if beats.Load() != last {
			atLastBeat = now
		} else if now-before < idle || now-atLastBeat > stallLimit/2 {
			break
		}
	}
	_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
	fmt.Print("the clock stands still: a goroutine spins, or waits for a mutex whose holder waits")
	os.Exit(1)
}

// chosenSeeds returns the fixed seeds, unless the long tier or the environment chooses others.
func chosenSeeds(t *testing.T, fixed []uint64) []uint64 {
	t.Helper()
	if tier.Long || os.Getenv(seeds.Variable) != "" {
		return slices.Collect(seeds.Each(t, 1))
	}
	return fixed
}

// runLogged runs a plan with a new log file. If the run has violations, it fails the test and keeps the file.
func runLogged(t *testing.T, p plan, run func(*testing.T, plan, *os.File) report) report {
	t.Helper()
	log, err := newLog(p.seed)
	if err != nil {
		t.Error(err)
		return report{Violations: []string{err.Error()}}
	}
	defer log.Close()
	r := run(t, p, log)
	replay.Report(t, r.Digest)
	if len(r.Violations) == 0 {
		if *keepFlag {
			t.Log("logs:", log.Name())
		} else {
			_ = os.Remove(log.Name())
		}
		return r
	}
	first := r.Violations[:min(len(r.Violations), 5)]
	t.Errorf("%v\nlogs: %s\nrepeat: make sim SEED=%d\nviolations:\n  %s", p, log.Name(), p.seed, strings.Join(first, "\n  "))
	return r
}

// newLog creates a file that outlives the test.
func newLog(seed uint64) (*os.File, error) {
	return os.CreateTemp("", fmt.Sprintf("quern-sim-%d-*.log", seed))
}

// runHere runs a plan in a new bubble, and calls beat as the bubble's clock advances. It changes settings
// of the whole process, so no other test may run at the same time.
func runHere(t *testing.T, p plan, log io.Writer, beat func()) (r report) {
	t.Helper()
	if replay.Enabled() {
		p.processors = 1 // the overlay needs that
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(p.processors))
	defer parallel.Randomize(parallel.Randomize(p.uses(parallelCommits)))
	defer abandonBubble(p, &r)

	limit, interval := runLimit, 10*time.Millisecond
	if p.standalone != nil { // Such a run spends most of its time waiting.
		limit, interval = runLimit+sessionExpiry, time.Second
	}
	if p.continuous != nil {
		limit += p.continuous.outlasts
	}
	present := p.beginning(time.Now())
	synctest.Test(t, func(*testing.T) {
		pass(time.Until(present))
		ended := make(chan report, 1)
		digest := replay.NewDigest()
		go func() { ended <- simulate(p, log, digest) }()
		for beats := 1; time.Since(present) < limit; beats++ {
			if replay.Enabled() && beats%beatsPerDigest == 0 {
				digest.Add(nil)
				fmt.Fprintf(log, "t=%.3f digest=%v\n", time.Since(present).Seconds(), digest)
			}
			select {
			case r = <-ended:
				return
			case <-time.After(interval):
				beat()
			}
		}
		_ = pprof.Lookup("goroutine").WriteTo(log, 2)
		r.Violations = []string{"the run does not end; the log ends with its stacks"}
		r.Digest = digest.String()
	})
	return r
}

// abandonBubble must be deferred. It recovers the panic with which synctest reports leftover goroutines,
// such as those of crashed nodes. They never run again, because their bubble's clock has stopped, but
// they keep about 50 MB in use. A standalone node and its clients must leave no goroutine.
func abandonBubble(p plan, r *report) {
	reason := recover()
	if reason != nil && !strings.Contains(fmt.Sprint(reason), "main bubble goroutine has exited") {
		panic(reason)
	}
	if reason != nil && p.standalone != nil && len(r.Violations) == 0 {
		var stacks strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1)
		r.Violations = []string{"goroutines are left after the run:\n" + stacks.String()}
	}
	// Two collections empty every sync.Pool, so that the next bubble gets no channel or timer of this one.
	runtime.GC()
	runtime.GC()
}
