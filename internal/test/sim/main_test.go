package sim_test

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var (
	seedFlag = flag.Uint64("sim.seed", 0, "repeat this seed until it fails, or until -sim.time is over")
	timeFlag = flag.Duration("sim.time", 0, "run fresh seeds for so long, instead of the fixed ones")
	jobsFlag = flag.Int("sim.jobs", min(4, runtime.GOMAXPROCS(0)), "how many seeds run at a time")
	stopFlag = flag.Int("sim.failures", 1, "stop after so many seeds have failed")
)

// childSeed is the environment variable that makes the test binary run a single seed.
const childSeed = "QUERN_SIM_SEED"

// A seed is considered hung if it exceeds either of these limits. stallLimit is the real time for
// which the bubble's clock may stand still, and runLimit is the simulated time for which the seed
// may run.
const (
	stallLimit = time.Minute
	runLimit   = time.Hour
)

// fixedSeeds are the seeds that run by default. The last two use several servers. Seed 85 also has a
// large cluster, and seed 7700 changes the number of shards.
var fixedSeeds = []uint64{1, 2, 3, 4, 85, 7700}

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
	fewPolls            path = "polls of a few peers"
	exportedMessages    path = "export with messages"
	followedRestore     path = "restore with followers"
	fixedFault          path = "faulty release and its fix"
)

// The fixed seeds together must take each of rarePaths.
var rarePaths = []path{
	refusedCommit, unclearCommit, heldCommit, partialRaise, refusedConfirmation, failedRead, placementByServer,
	tableExcerpt, timedTakeover, fewPolls, exportedMessages, calmStop, followedRestore, fixedFault,
}

// leastBatched is how often the fixed seeds together must reach each of batchCases.
const leastBatched = 10

func runsFixedSeeds() bool { return *seedFlag == 0 && *timeFlag == 0 }

// A report is the result that a seed's process sends to its parent.
type report struct {
	Operations int            // the number of client calls
	Faults     map[string]int // the number of injected faults, by kind
	Batched    map[string]int // the number of commands that ran in their batches; see batchCases
	Taken      map[path]int   // how often the run took each of rarePaths
	Violations []string
}

func TestSimulation(t *testing.T) {
	if seed, err := strconv.ParseUint(os.Getenv(childSeed), 10, 64); err == nil {
		runHere(t, seed)
	}
	c := campaign{T: t, began: time.Now(), faults: make(map[string]int), batched: make(map[string]int), taken: make(map[path]int)}
	var jobs sync.WaitGroup
	for range *jobsFlag {
		jobs.Go(func() {
			for seed, ok := c.next(); ok; seed, ok = c.next() {
				c.run(seed)
			}
		})
	}
	jobs.Wait()
	total := 0
	for _, n := range c.faults {
		total += n
	}
	t.Logf("%d seeds, %d failed, %d operations and %d faults in %v: %v",
		c.started, c.failed, c.operations, total, time.Since(c.began).Round(time.Second), c.faults)
	t.Logf("commands that ran in their batches: %v", c.batched)
	t.Logf("rare paths: %v", c.taken)
	if !runsFixedSeeds() || c.failed > 0 {
		return
	}
	for _, name := range batchCases() {
		if n := c.batched[name]; n < leastBatched {
			t.Errorf("only %d commands of the case %q ran in their batches, want at least %d", n, name, leastBatched)
		}
	}
	for _, p := range rarePaths {
		if c.taken[p] == 0 {
			t.Errorf("no seed took the path %q", p)
		}
	}
}

// runHere runs one seed and then exits the process, because the goroutines of crashed nodes would
// keep the synctest bubble from ending.
func runHere(t *testing.T, seed uint64) {
	t.Helper()
	present := time.Now().Add(time.Minute)
	var beats atomic.Int64
	go watchClock(&beats)
	synctest.Test(t, func(*testing.T) {
		pass(time.Until(present)) // Skip ahead to the real time, because the engine measures time from the start of the process.
		go func() {
			for ; time.Since(present) < runLimit; pass(10 * time.Millisecond) {
				beats.Add(1)
			}
			endWithStacks("the run does not end")
		}()
		if err := json.NewEncoder(os.Stdout).Encode(simulate(drawPlan(seed), os.Stderr)); err != nil {
			os.Exit(2)
		}
		os.Exit(0)
	})
}

// watchClock runs outside the bubble, and exits the process if the bubble's clock stops advancing.
func watchClock(beats *atomic.Int64) {
	looks := time.NewTicker(stallLimit)
	for last := int64(0); ; last = beats.Load() {
		if <-looks.C; beats.Load() == last {
			endWithStacks("the clock stands still: a goroutine spins, or waits for a mutex whose holder waits")
		}
	}
}

func endWithStacks(why string) {
	_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
	fmt.Fprint(os.Stdout, why)
	os.Exit(1)
}

// A campaign runs each seed in its own process, and sums up the seeds' reports.
type campaign struct {
	*testing.T

	began time.Time

	mu                          sync.Mutex // guards the fields below
	started, failed, operations int
	faults, batched             map[string]int
	taken                       map[path]int
}

// next returns the next seed, or false at the end of the campaign.
func (c *campaign) next() (seed uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fixed := runsFixedSeeds()
	switch {
	case c.failed >= *stopFlag, fixed && c.started == len(fixedSeeds), !fixed && c.started > 0 && time.Since(c.began) >= *timeFlag:
		return 0, false
	case fixed:
		seed = fixedSeeds[c.started]
	case *seedFlag != 0:
		seed = *seedFlag
	default:
		seed = 1 + rand.Uint64N(1e12)
	}
	c.started++
	return seed, true
}

func (c *campaign) run(seed uint64) {
	log, err := os.CreateTemp("", fmt.Sprintf("quern-sim-%d-*.log", seed))
	if err != nil {
		c.Error(err)
		return
	}
	defer log.Close()
	p := drawPlan(seed)
	r, cpu := runElsewhere(c.Context(), p, log)
	c.Logf("seed %d: %d operations in %v of CPU time", seed, r.Operations, cpu.Round(time.Millisecond))

	c.mu.Lock()
	defer c.mu.Unlock()
	c.operations += r.Operations
	for kind, n := range r.Faults {
		c.faults[kind] += n
	}
	for name, n := range r.Batched {
		c.batched[name] += n
	}
	for p, n := range r.Taken {
		c.taken[p] += n
	}
	if len(r.Violations) == 0 {
		_ = os.Remove(log.Name())
		return
	}
	c.failed++
	c.Errorf("%v\nlogs: %s\nrepeat: make sim SEED=%d\nseed %d, run %d of this campaign, failed:\n  %s",
		p, log.Name(), seed, seed, c.started, strings.Join(r.Violations[:min(len(r.Violations), 5)], "\n  "))
}

// runElsewhere runs a plan in a new process that logs to a file.
func runElsewhere(ctx context.Context, p plan, log *os.File) (r report, cpu time.Duration) {
	var out bytes.Buffer
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestSimulation$")
	child.Env = append(os.Environ(), fmt.Sprintf("%s=%d", childSeed, p.seed), fmt.Sprintf("GOMAXPROCS=%d", p.processors),
		"GOGC=400", "GORACE=halt_on_error=1")
	child.Stdout, child.Stderr = &out, log
	err := child.Run()
	if err == nil {
		cpu = child.ProcessState.UserTime() + child.ProcessState.SystemTime()
		err = json.Unmarshal(out.Bytes(), &r)
	}
	if err != nil {
		r.Violations = []string{fmt.Sprintf("the process ended with %v; the log ends with its stacks. %s", err, out.Bytes())}
	}
	return r, cpu
}
