//go:build long

package cluster

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
)

var saturationFor = flag.Duration("saturation", 20*time.Second, "for how long TestSaturation overloads the cluster on each store")

// TestSaturation overloads three nodes with callers that never back off, beside a light and steady load. No node may
// step aside, and the steady load must be served promptly once the other callers have gone.
//
// The test is not parallel, because it would starve the others.
func TestSaturation(t *testing.T) {
	t.Run("replicated", func(t *testing.T) { saturate(t, setting{replicated: true}) })
	t.Run("postgres", func(t *testing.T) { saturate(t, setting{postgres: true}) })
}

func saturate(t *testing.T, s setting) {
	t.Helper()
	s.nodes, s.consul = 3, true
	s.rate = sharedRate
	s.program = func(_ int, args []string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), os.Args[0], args[1:]...) // the program has no subcommand "serve"
		cmd.Env = append(clusterproc.Environ(), millEnv+"=1")
		return cmd
	}
	w := newTestCluster(t, s)
	if s.replicated {
		w.votes()
	}
	w.load.begin()
	before := w.observe(3 * time.Second)
	w.load.tell(func(int) string { return "flood" })
	during := w.observe(*saturationFor)
	reports := w.load.tell(func(int) string { return "ebb" })
	w.settle()
	w.read()
	after := w.observe(5 * time.Second)
	ops := w.judge()
	w.checkFlood(reports)
	t.Logf("p99: before=%v during=%v after=%v", before.p99(ops), during.p99(ops), after.p99(ops))

	recovered := during.to
	for _, op := range ops {
		if time.Duration(op.End-op.Due) > time.Second {
			recovered = max(recovered, op.End)
		}
	}
	figure.AtMost(t, "calm/saturated-p99", float64(after.p99(ops))/float64(during.p99(ops)), 0.5) // or the flood is too weak
	figure.Within(t, "recovery", time.Duration(recovered-during.to), takeover)
	figure.AtMost(t, "steps-aside", float64(w.stepsAside()), 0)
}

// stepsAside returns how often the nodes have stepped aside.
func (w *testCluster) stepsAside() (n int) {
	w.t.Helper()
	for node := 1; node <= w.nodes; node++ {
		log, err := os.ReadFile(w.cluster.LogFile(node))
		w.check(err)
		for line := range bytes.Lines(log) {
			if bytes.Contains(line, []byte("stepping aside")) {
				w.t.Logf("%s", line)
				n++
			}
		}
	}
	return n
}

// checkFlood compares the sum of the flood's counters with the loaders' reports.
func (w *testCluster) checkFlood(reports []string) {
	w.t.Helper()
	var least, most int64
	for side, report := range reports {
		var added, unknown, ground int64
		_, err := fmt.Sscan(report, &added, &unknown, &ground)
		w.check(err)
		w.t.Logf("flood of side %d: added=%d unknown=%d ground=%d", side+1, added, unknown, ground)
		least += added
		most += added + unknown
	}
	b := handles.NewBatch(w.readers[0])
	var answers []handles.CounterAnswer
	for key := range keys {
		answers = append(answers, b.CounterGet(floodKey(key)))
	}
	w.check(b.Do(soon(w.t)))
	var sum int64
	for _, a := range answers {
		value, err := a.Value()
		w.check(err)
		sum += value
	}
	if sum < least || sum > most {
		w.t.Errorf("the counters of the flood add up to %d, want %d to %d", sum, least, most)
	}
}
