package node_test

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var (
	choreDo    = grains.Write[string, int]("Chore", "Do")
	choreWait  = grains.Write[string, int]("Chore", "Wait")
	choreStart = grains.Write[string, int]("Chore", "Start")
	choreCount = grains.Read[struct{}, int]("Chore", "Count")
	choreFetch = grains.NewTask[string, int]("Chore", "Fetch")
)

// endAs ends a handler in the way that its request asks for.
func endAs(how string) error {
	switch how {
	case "refuse":
		return failure.Refusal("NO")
	case "fail":
		return errors.New("a secret")
	case "panic":
		panic("a defect")
	}
	if d, err := time.ParseDuration(how); err == nil {
		time.Sleep(d)
	}
	return nil
}

// chores returns a kind that has a handler for every source. It is stored under another name.
func chores() *grains.Kind {
	return grains.New("Chore",
		grains.OnWrite(choreDo, func(n *int, _ *grains.Turn, how string) (int, error) { *n = 123; return 0, endAs(how) }),
		grains.OnWrite(choreWait, func(_ *int, t *grains.SlowTurn, how string) (int, error) {
			if how == "2s" { // the result has to wait for the grain's inbox to be loaded
				choreDo.Send(t, "other", "refuse")
			}
			return 0, endAs(how)
		}),
		grains.OnRead(choreCount, func(n *int, _ *grains.View, _ struct{}) (int, error) { return *n, nil }),
		grains.OnWrite(choreStart, func(_ *int, t *grains.Turn, to string) (int, error) {
			choreDo.Send(t, to, "")
			choreDo.Send(t, to, "refuse")
			choreWait.Send(t, to, "")
			choreDo.Send(t, t.Key(), "", grains.After(time.Second))
			choreFetch.Start(t, "")
			return 0, nil
		}),
		grains.OnRefusal(choreDo, func(*int, *grains.Turn, grains.Refused[string]) error { return nil }),
		grains.OnTask(choreFetch, func(t *grains.TaskTurn, _ string) (int, error) {
			if t.Attempt() == 1 {
				return 0, endAs("fail")
			}
			return 0, endAs("3s")
		}, func(*int, *grains.Turn, grains.Result[string, int]) error { return nil }),
	).StoredAs("Errand")
}

// methodsOf returns the cluster's figures, by method and source.
func methodsOf(t *testing.T, n *node.Node) map[string]*quernv1.MethodActivity {
	t.Helper()
	a, err := n.Activity(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	all := make(map[string]*quernv1.MethodActivity)
	for _, m := range a.GetMethods() {
		all[m.GetKind()+"/"+m.GetMethod()+" "+m.GetSource()] = m
	}
	return all
}

// repliesTimed returns the number of calls that the reply times of a method represent.
func repliesTimed(n *node.Node, method string) (calls float64) {
	var page strings.Builder
	n.Metrics().WritePrometheus(&page)
	_, rest, _ := strings.Cut(page.String(), `quern_method_reply_seconds_count{kind="Chore",method="`+method+`"} `)
	_, _ = fmt.Sscan(rest, &calls) // a missing series counts as 0
	return calls
}

func TestCurrentRateFollowsTheLoad(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		w.kinds = []*grains.Kind{chores()}
		n := w.openAll("")[0].Node
		w.pass(time.Minute)
		for range 250 {
			_, _ = choreDo.Call(w.Context(), n, "k", "")
			w.pass(20 * time.Millisecond)
		}
		if m := methodsOf(w.T, n)["Chore/Do call"]; m.GetCurrentRate() < 45 || m.GetCurrentRate() > 55 {
			w.Errorf("after 5 s with 50 calls a second, the figures are %v", m)
		}
	})
}

// TestMethodsAreCounted runs handlers from every source and with every outcome, through embedded
// calls and through a client's batches, on the nodes of a cluster.
func TestMethodsAreCounted(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{chores()}
		all := w.openAll("", "", "")
		c, err := client.DialWith(w.Context(), all[0].GRPCAddr(), client.Options{Dial: w.Network.Host("10.0.0.9").Dial})
		if err != nil {
			w.Fatal(err)
		}
		defer c.Close()
		const keys = 10
		for i := range keys {
			key := fmt.Sprint("k", i)
			for _, to := range []handles.Invoker{all[1], c} {
				for _, how := range []string{"", "", "refuse", "fail", "panic"} {
					_, _ = choreDo.Call(w.Context(), to, key, how)
					_, _ = choreWait.Call(w.Context(), to, key, how)
				}
				_, _ = choreCount.Call(w.Context(), to, key, struct{}{})
				_, _ = grains.Write[string, int]("Chore", "Undeclared").Call(w.Context(), to, key, "")
				_, _ = grains.Write[int, int]("Chore", "Start").Call(w.Context(), to, key, 5) // an invalid request
			}
			if _, err := choreStart.Call(w.Context(), c, key, "other"); err != nil {
				w.Fatal(err)
			}
			// Above 200 runs per second only a sample is timed, and the number of replies is an estimate.
			w.pass(200 * time.Millisecond)
		}
		w.pass(10 * time.Second)
		got := make(map[string][3]uint64)
		methods := methodsOf(w.T, all[2].Node)
		for name, m := range methods {
			got[name] = [3]uint64{m.GetRuns(), m.GetRefused(), m.GetFailed()}
		}
		want := map[string][3]uint64{
			"Chore/Do call": {10 * keys, 2 * keys, 4 * keys}, "Chore/Wait call": {10 * keys, 2 * keys, 4 * keys},
			"Chore/Count call": {2 * keys}, "Chore/Start call": {3 * keys, 2 * keys},
			"Chore/Do message": {2 * keys, keys}, "Chore/Wait message": {keys}, "Chore/Do reminder": {keys},
			"Chore/Chore/Do refusal": {keys}, "Chore/Fetch task": {2 * keys, 0, keys}, "Chore/Fetch result": {keys},
		}
		if !maps.Equal(got, want) {
			w.Errorf("the counts of runs, refusals and failures are\n%v, want\n%v", got, want)
		}
		replies := 0.0
		for _, p := range all {
			replies += repliesTimed(p.Node, "Do")
		}
		if replies != 10*keys {
			w.Errorf("%v of %d replies were timed", replies, 10*keys)
		}
		if m := methods["Chore/Fetch task"]; math.Abs(m.GetHandler().GetMean()-1.5) > 0.01 || !m.GetSlow() || m.GetReply() != nil {
			w.Errorf("attempts that take 0 s and 3 s are reported as %v", m)
		}
		if m := methods["Chore/Do call"]; m.GetHandler().GetMean() != 0 || m.GetReply().GetSlowest() < 0.001 || m.GetStateBytes() < 3 {
			w.Errorf("calls that wait only for their commits are reported as %v", m)
		}
	})
}

// TestRareMethodIsTimed calls a slow method once beside a method that is busy enough to be sampled.
func TestRareMethodIsTimed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, err := node.Open(t.Context(), node.Config{Store: node.StoreMemory, Shards: 4, Kinds: []*grains.Kind{chores()}})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close(t.Context())
		call := func(m grains.WriteMethod[string, int], key, how string) {
			if _, err := m.Call(t.Context(), n, key, how); err != nil && how != "fail" {
				t.Error(err)
			}
		}
		const busy = 50_000
		for i := range busy {
			if _, err := choreCount.Call(t.Context(), n, "busy", struct{}{}); err != nil {
				t.Fatal(err)
			}
			if i%100 == 0 {
				time.Sleep(time.Millisecond)
			}
			if i == busy/2 {
				call(choreDo, "rare", "300ms")
			}
		}
		go call(choreWait, "rare", "2s")
		synctest.Wait()
		call(choreWait, "rare", "fail") // waits for the other handler
		methods := methodsOf(t, n)
		if m := methods["Chore/Do call"]; m.GetHandler().GetMean() != 0.3 || m.GetReply().GetMean() != 0.3 {
			t.Errorf("one call of 300 ms is reported as %v", m)
		}
		if m := methods["Chore/Wait call"]; m.GetHandler().GetMean() != 1 || m.GetReply().GetMean() != 2 {
			t.Errorf("a call of 2 s and a call that waits for it are reported as %v", m)
		}

		var page strings.Builder
		n.Metrics().WritePrometheus(&page)
		lines := strings.Split(page.String(), "\n")
		for _, line := range []string{
			`quern_method_runs_total{kind="Chore",method="Count",source="call",outcome="ok"} 50000`,
			`quern_method_runs_total{kind="Chore",method="Count",source="call",outcome="failed"} 0`,
			`quern_method_handler_seconds_bucket{kind="Chore",method="Do",source="call",slow="false",le="0.262144"} 0`,
			`quern_method_handler_seconds_bucket{kind="Chore",method="Do",source="call",slow="false",le="0.524288"} 1`,
			`quern_method_reply_seconds_sum{kind="Chore",method="Wait"} 4`,
		} {
			if !slices.Contains(lines, line) {
				t.Errorf("the metrics lack the line %s", line)
			}
		}
		if !regexp.MustCompile(`(?m)^quern_kind_state_bytes_bucket\{kind="Chore",le="64"\} [1-9]`).MatchString(page.String()) {
			t.Error("the metrics count no small state")
		}
		if represented := repliesTimed(n, "Count"); math.Abs(represented/busy-1) > 0.2 {
			t.Errorf("the samples of %d calls represent %v calls", busy, represented)
		}

		time.Sleep(3 * time.Second)
		a, _ := n.Activity(t.Context(), nil)
		var alerts []string
		for _, f := range a.GetFindings() {
			alerts = append(alerts, f.GetAlert())
		}
		if !slices.Equal(alerts, []string{"QuernHandlerSlow", "QuernMethodFails"}) {
			t.Errorf("the findings are %v", a.GetFindings())
		}
		time.Sleep(time.Minute)
		if m := methodsOf(t, n)["Chore/Count call"]; m.GetRuns() != busy || m.GetRate() != 0 || m.GetHandler() != nil {
			t.Errorf("after an idle minute, the method is reported as %v", m)
		}
	})
}
