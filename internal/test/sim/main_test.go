package sim_test

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// runLimit is the simulated time after which a run is considered hung.
const runLimit = time.Hour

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
	fewPolls            path = "polls of a few peers"
	exportedMessages    path = "export with messages"
	movedMoney          path = "transaction across shards"
	jointCommit         path = "commit in a joint"
	followedRestore     path = "restore with followers"
	forgottenNode       path = "restore with a forgotten node"
	fixedFault          path = "faulty release and its fix"
	refusedStart        path = "start that is refused because of its types"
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
}

// TestSimulation runs a seed in the test's own process.
func TestSimulation(t *testing.T) {
	for _, seed := range chosenSeeds(t, fixedClusters[:1]) {
		runLogged(t, drawPlan(seed), func(p plan, log *os.File) report { return runHere(t, p, log, func() {}) })
	}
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
func runLogged(t *testing.T, p plan, run func(plan, *os.File) report) report {
	t.Helper()
	log, err := newLog(p.seed)
	if err != nil {
		t.Error(err)
		return report{Violations: []string{err.Error()}}
	}
	defer log.Close()
	r := run(p, log)
	if len(r.Violations) == 0 {
		_ = os.Remove(log.Name())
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
	if tier.Race {
		// In Go 1.26, all timers of a bubble share one context of the race detector, which crashes
		// if two threads run timers at once.
		p.processors = 1
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(p.processors))
	defer parallel.Randomize(parallel.Randomize(p.uses(parallelCommits)))
	defer abandonBubble(p, &r)

	limit, interval := runLimit, 10*time.Millisecond
	if p.standalone != nil { // Such a run spends most of its time waiting.
		limit, interval = runLimit+sessionExpiry, time.Second
	}
	present := p.beginning(time.Now())
	synctest.Test(t, func(*testing.T) {
		pass(time.Until(present))
		ended := make(chan report, 1)
		go func() { ended <- simulate(p, log) }()
		for time.Since(present) < limit {
			select {
			case r = <-ended:
				return
			case <-time.After(interval):
				beat()
			}
		}
		_ = pprof.Lookup("goroutine").WriteTo(log, 2)
		r.Violations = []string{"the run does not end; the log ends with its stacks"}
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
