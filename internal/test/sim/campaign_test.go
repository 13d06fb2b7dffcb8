//go:build system || long

package sim_test

import (
	"flag"
	"runtime"
	"sync"
	"testing"
	"time"
)

var (
	jobsFlag = flag.Int("sim.jobs", min(4, runtime.GOMAXPROCS(0)), "how many seeds run at a time")
	stopFlag = flag.Int("sim.failures", 1, "stop after so many seeds have failed")
)

// A campaign runs each seed in its own process, and sums up the seeds' reports.
type campaign struct {
	mu              sync.Mutex // guards the fields below
	started, failed int
	sum             report // without violations
}

// runCampaign runs seeds until next returns false. It calls next with the campaign's lock held.
func runCampaign(t *testing.T, next func(*campaign) (seed uint64, ok bool)) {
	t.Helper()
	c := &campaign{sum: report{Faults: map[string]int{}, Batched: map[string]int{}, Taken: map[path]int{}}}
	var jobs sync.WaitGroup
	for range *jobsFlag {
		jobs.Go(func() {
			for seed, ok := c.start(next); ok; seed, ok = c.start(next) {
				began := time.Now()
				r := runLogged(t, drawPlan(seed), runApart)
				t.Logf("seed %d: %d operations in %v", seed, r.Operations, time.Since(began).Round(time.Millisecond))
				c.add(r)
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
