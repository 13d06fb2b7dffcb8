//go:build system || long

package sim_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

var (
	jobsFlag  = flag.Int("sim.jobs", min(4, runtime.GOMAXPROCS(0)), "how many seeds run at a time")
	stopFlag  = flag.Int("sim.failures", 1, "stop after so many seeds have failed")
	childFlag = flag.Bool("sim.child", false, "run one seed for a campaign, and print its report")
)

// stallLimit is the real time for which the bubble's clock may stand still before a run is considered hung.
const stallLimit = time.Minute

// A campaign runs each seed in its own process, and sums up the seeds' reports.
type campaign struct {
	t *testing.T

	mu              sync.Mutex // guards the fields below
	started, failed int
	sum             report // without violations
}

// runCampaign runs seeds until next returns false. It calls next with the campaign's lock held.
//
// The process of a seed runs the same top-level test again. There, runCampaign runs that seed and exits.
func runCampaign(t *testing.T, next func(*campaign) (seed uint64, ok bool)) {
	t.Helper()
	if *childFlag {
		runAsChild(t)
	}
	c := &campaign{t: t, sum: report{Faults: map[string]int{}, Batched: map[string]int{}, Taken: map[path]int{}}}
	var jobs sync.WaitGroup
	for range *jobsFlag {
		jobs.Go(func() {
			for seed, ok := c.start(next); ok; seed, ok = c.start(next) {
				c.add(runLogged(t, drawPlan(seed), c.runChild))
			}
		})
	}
	jobs.Wait()
	t.Logf("%d seeds, %d failed, %d operations", c.started, c.failed, c.sum.Operations)
	t.Logf("faults: %v", c.sum.Faults)
	t.Logf("commands that ran in their batches: %v", c.sum.Batched)
	t.Logf("rare paths: %v", c.sum.Taken)
}

// start returns the next seed, or false at the end of the campaign.
func (c *campaign) start(next func(*campaign) (uint64, bool)) (seed uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed >= *stopFlag {
		return 0, false
	}
	if seed, ok = next(c); ok {
		c.started++
	}
	return seed, ok
}

func (c *campaign) add(r report) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sum.Operations += r.Operations
	addCounts(c.sum.Faults, r.Faults)
	addCounts(c.sum.Batched, r.Batched)
	addCounts(c.sum.Taken, r.Taken)
	if len(r.Violations) > 0 {
		c.failed++
	}
}

func addCounts[K comparable](sum, counts map[K]int) {
	for key, n := range counts {
		sum[key] += n
	}
}

// runChild runs a plan in a new process.
func (c *campaign) runChild(p plan, log *os.File) (r report) {
	child := exec.CommandContext(c.t.Context(), os.Args[0], "-test.run=^"+c.t.Name()+"$", "-sim.child")
	child.Env = append(os.Environ(), fmt.Sprintf("%s=%d", seeds.Variable, p.seed), "GOGC=400", "GORACE=halt_on_error=1 "+os.Getenv("GORACE"))
	child.Stderr = log
	out, err := child.Output()
	if err == nil {
		err = json.Unmarshal(out, &r)
	}
	if err != nil {
		return report{Violations: []string{fmt.Sprintf("the process ended with %v; the log ends with its stacks. %s", err, out)}}
	}
	cpu := child.ProcessState.UserTime() + child.ProcessState.SystemTime()
	c.t.Logf("seed %d: %d operations in %v of CPU time", p.seed, r.Operations, cpu.Round(time.Millisecond))
	return r
}

// runAsChild runs one seed, prints its report and exits the process.
func runAsChild(t *testing.T) {
	t.Helper()
	var beats atomic.Int64
	go watchClock(&beats)
	r := runHere(t, drawPlan(seeds.One(t)), os.Stderr, func() { beats.Add(1) })
	if err := json.NewEncoder(os.Stdout).Encode(r); err != nil {
		t.Fatal(err)
	}
	os.Exit(0)
}

// watchClock runs outside the bubble, and exits the process if the bubble's clock stops advancing.
func watchClock(beats *atomic.Int64) {
	for last := int64(-1); beats.Load() != last; time.Sleep(stallLimit) {
		last = beats.Load()
	}
	_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
	fmt.Print("the clock stands still: a goroutine spins, or waits for a mutex whose holder waits")
	os.Exit(1)
}
