package node_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/workflow"
)

var (
	subscriptions = workflow.New[string, int]("Subscription")
	labelQueue    = workflow.NewQueue[int, int]("Labels")
)

// countedKinds returns a queue for workers, and a workflow whose runs sleep unless their request is a defect.
func countedKinds() []*grains.Kind {
	code := func(w *workflow.Run, defect string) (int, error) {
		if defect != "" {
			panic(defect)
		}
		return 0, w.Sleep("month", 30*24*time.Hour)
	}
	return []*grains.Kind{subscriptions.Kind(code), labelQueue.Kind(workflow.Limits{}, nil)}
}

func startRuns(t *testing.T, n *node.Node, prefix, defect string, count int) {
	t.Helper()
	for i := range count {
		if _, err := subscriptions.Start.Call(t.Context(), n, fmt.Sprint(prefix, i), defect); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond)
	}
}

// censusOf returns the nodes' metrics of workflows and queues.
func censusOf(nodes ...*node.Node) string {
	var page strings.Builder
	for _, n := range nodes {
		n.Metrics().WritePrometheus(&page)
	}
	lines := slices.DeleteFunc(slices.Collect(strings.Lines(page.String())), func(line string) bool {
		return !strings.HasPrefix(line, "quern_workflow_") && !strings.HasPrefix(line, "quern_queue_") && !strings.HasPrefix(line, "quern_kind_count_")
	})
	return strings.Join(lines, "")
}

func TestAClusterCountsEachRunOnce(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = countedKinds()
		all := w.openAll("", "", "")
		startRuns(w.T, all[0].Node, "it's ", "no plan", 7)
		startRuns(w.T, all[0].Node, "fine", "", 5)
		const want = "quern_workflow_blocked_runs{kind=\"Subscription\"} 7\nquern_queue_oldest_job_seconds{kind=\"Labels\"} 0\n" +
			"quern_queue_with_dead_jobs{kind=\"Labels\"} 0\nquern_queue_with_failing_jobs{kind=\"Labels\"} 0\n"
		if got := censusOf(all[0].Node, all[1].Node, all[2].Node); got != want {
			t.Errorf("the metrics are %q, want %q", got, want)
		}

		counting := slices.IndexFunc(all, func(p *testnode.Process) bool { return censusOf(p.Node) != "" })
		all[counting].Kill()
		all = slices.Delete(all, counting, counting+1)
		w.pass(20 * time.Second)
		if got := censusOf(all[0].Node, all[1].Node); got != want {
			t.Errorf("after the loss of a node, the metrics are %q, want %q", got, want)
		}
		for _, p := range all {
			if got := problemsOf(w.T, p.Node); strings.Count(got, "Subscription/it's 0 is blocked") != 1 || !strings.Contains(got, "no plan") {
				t.Errorf("the problems are %q", got)
			}
		}
	})
}

func TestAnOldJobIsAFinding(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := openAlone(t, node.Config{Kinds: countedKinds()}, node.Environment{})
		for _, key := range []string{"slow one", "later"} {
			if _, err := labelQueue.Add.Call(t.Context(), n, key, workflow.Job[int]{}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		if got := problemsOf(t, n); got != "" || !strings.Contains(censusOf(n), `{kind="Labels"} 130`) {
			t.Errorf("after two minutes, the problems are %q, and the metrics %q", got, censusOf(n))
		}
		for paused, want := range map[bool]string{false: "quern queue show Labels 'slow one'", true: "quern queue resume Labels 'slow one'"} {
			if _, err := labelQueue.Pause.Call(t.Context(), n, "slow one", paused); err != nil {
				t.Fatal(err)
			}
			time.Sleep(15 * time.Minute)
			activity, _ := n.Activity(t.Context(), nil)
			if found := activity.GetFindings(); len(found) != 1 || found[0].GetKey() != "slow one" || !strings.HasSuffix(found[0].GetRemedy(), want) {
				t.Errorf("the findings are %v, want the remedy %q", found, want)
			}
		}
	})
}

func TestTheCensusReadsLittleAndReportsFailures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		n := openAlone(t, node.Config{Kinds: countedKinds()}, node.Environment{Store: store})
		var records atomic.Int64
		store.OnScan(func(scan faultstore.Scan) error {
			yield := scan.Yield
			scan.Yield = func(key, value []byte) bool {
				records.Add(1)
				return yield(key, value)
			}
			return scan.Do()
		})
		cost := func() int64 {
			time.Sleep(10 * time.Second)
			records.Store(0)
			censusOf(n)
			censusOf(n) // gets the same result
			return records.Load()
		}
		startRuns(t, n, "bad", "no plan", 3)
		cost() // also reads the markers of the indexes
		before := cost()
		startRuns(t, n, "fine", "", 200)
		if after := cost(); before != 3 || after != 3 {
			t.Errorf("a count of 3 blocked runs has scanned %d records, and %d beside other runs", before, after)
		}

		store.OnScan(func(faultstore.Scan) error { return faultstore.ErrInjected })
		if got := problemsOf(t, n); !strings.Contains(got, "of Subscription cannot be counted") {
			t.Errorf("the problems are %q", got)
		}
		if got, want := censusOf(n), "quern_kind_count_unknown{kind=\"Subscription\"} 1\nquern_kind_count_unknown{kind=\"Labels\"} 1\n"; got != want {
			t.Errorf("the metrics are %q, want %q", got, want)
		}
		store.OnScan(nil)
	})
}
