//go:build long && linux

package peers

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/bench/peers/figures"
)

var (
	commit   = flag.String("commit", "", "measure the parts as the figures of this commit; scripts/figures.sh sets it")
	rehearse = flag.Int("rehearse", 0, "divide times and sizes by this number, accept a busy machine, and write the pages beside the results")
)

const (
	root = "../.."
	// callers is the number of concurrent requests in most loads.
	callers = 64
	// warmUp is the number of requests with which most loads warm up each system.
	warmUp = 1000
)

// Each part measures the table with its name.
var parts = []struct {
	name    string
	measure func(*trial)
	// privileged is set if the part needs a control group or a network namespace.
	privileged bool
}{
	{"ycsb", measureYCSB, true},
	{"deposits", measureDeposits, false},
	{"calls", measureCalls, false},
	{"transfers", measureTransfers, false},
	{"capacity", measureCapacity, false},
	{"messages-chains", measureMessages(chains), false},
	{"messages-crowds", measureMessages(crowds), false},
	{"messages-floods", measureMessages(floods), false},
	{"pages", measurePages, false},
	{"tpcc", measureTPCC, false},
	{"alternatives", measureAlternatives, true},
	{"counters", measureCounters, false},
	{"locks", measureLocks, false},
	{"limits", measureLimits, false},
}

var headline = figures.Headline{
	Table: []string{goDeposits, httpDeposits, crowdedDeposits, bigLoad, swarmLoad, goTransfers, newestLoad, ycsbE},
	Chart: []string{goDeposits, httpDeposits, goTransfers},
}

// TestFigures measures the parts that bench/results lacks for the commit, and publishes each as soon as it is
// complete. Without a commit, it only checks that the unprivileged parts work.
func TestFigures(t *testing.T) {
	if *rehearse < 0 || *rehearse > 100 {
		t.Fatalf("-rehearse=%d is not between 0 and 100", *rehearse)
	}
	results, pages, divisor := filepath.Join(root, "bench/results", *commit), root, *rehearse
	runs := 2
	if *commit == "" {
		results, divisor = t.TempDir(), 100
		runs = 1
	}
	meter := figures.Meter{Rounds: 6, Turn: time.Second, Watch: figures.WatchMachine}
	if divisor > 0 {
		results = filepath.Join(results, "rehearsal")
		pages = results
		meter.Rounds = 2
		meter.Turn /= time.Duration(divisor)
		meter.Watch = func() func() error { return func() error { return nil } }
	}
	must(t, os.MkdirAll(results, 0o755))
	setup := figures.Setup{Commit: *commit, Machine: figures.Machine(), Rounds: meter.Rounds, Turn: meter.Turn}

	var done []figures.Part
	var unpublished error // a later part may measure the load that the headline lacks
	for _, p := range parts {
		if p.privileged && *commit == "" {
			continue
		}
		path := filepath.Join(results, p.name+".json")
		if _, ok := figures.Saved(path, setup); !ok {
			t.Run(p.name, func(t *testing.T) {
				part := figures.Part{Name: p.name, Setup: setup}
				for run := range runs {
					passed := t.Run(fmt.Sprint("run", run+1), func(t *testing.T) { // its end stops the servers
						trial := &trial{T: t, meter: meter, divisor: max(divisor, 1)}
						p.measure(trial)
						part.Runs = append(part.Runs, trial.results)
						part.Versions = trial.versions
					})
					if !passed {
						return
					}
				}
				fmt.Fprintln(t.Output(), part.Table())
				must(t, part.Save(path))
			})
		}
		if part, ok := figures.Saved(path, setup); ok {
			done = append(done, part)
		}
		if *commit != "" {
			unpublished = figures.Publish(root, pages, headline, done)
		}
	}
	must(t, unpublished)
}

// A trial is the test that makes one run of a part.
type trial struct {
	*testing.T

	meter    figures.Meter
	divisor  int // of the sizes of stores and loads; 1 except in a rehearsal
	results  []figures.Comparison
	versions []string
}

// compare measures a load, and adds it to the results.
func (t *trial) compare(load figures.Load, contenders ...figures.Contender) {
	load.Callers = cmp.Or(load.Callers, callers)
	load.WarmUp = t.scaled(cmp.Or(load.WarmUp, warmUp))
	c, err := t.meter.Compare(load, contenders...)
	must(t, err)
	t.results = append(t.results, c)
	t.Logf("%s: %d rounds", load.Name, len(c.Series[0].Turns))
}

// scaled returns a size, which is smaller in a rehearsal.
func (t *trial) scaled(size int) int { return max(size/t.divisor, 1) }

// uses records the version of a peer, which is the first number in a text.
func (t *trial) uses(peer, text string) {
	t.versions = append(t.versions, peer+" "+regexp.MustCompile(`\d[\d.-]+`).FindString(text))
}

// inParallel calls do for each number below n, on several goroutines.
func (t *trial) inParallel(goroutines, n int, do func(i int) error) {
	failures := make([]error, goroutines)
	var all sync.WaitGroup
	for g := range goroutines {
		all.Go(func() {
			for i := g; i < n && failures[g] == nil; i += goroutines {
				failures[g] = do(i)
			}
		})
	}
	all.Wait()
	must(t, cmp.Or(failures...))
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// numbered returns n keys with a common prefix.
func numbered(prefix string, n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%d", prefix, i)
	}
	return keys
}
