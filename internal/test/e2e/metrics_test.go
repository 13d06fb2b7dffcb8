//go:build system

package e2e

import (
	"bufio"
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/observe/exposition"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/workflow"
)

// TestMetricsPage reads /metrics as Prometheus does. Every line must be a valid sample in the text
// format, and each histogram must yield a quantile.
func TestMetricsPage(t *testing.T) {
	t.Parallel()
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), Shards: 8, Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.Background())
	c, err := client.DialWith(t.Context(), node.GRPCAddr(), client.Options{Unary: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	const adds = 20
	for range adds {
		if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
	}
	page := scrape(t, node.HTTPAddr())
	for series := range page {
		if strings.Contains(series, "vmrange") {
			t.Errorf("%s: histogram_quantile reads le alone", series)
		}
	}
	page.histogram(t, "quern_store_checkpoint_seconds", "") // may still be empty
	for _, test := range []struct {
		name, labels      string
		count, from, upTo float64 // the minimum count, and the range that the buckets must cover
	}{
		{"quern_server_request_seconds", `transport="grpc",method="counter.Add"`, adds, 50e-6, 10},
		{"quern_shard_commit_seconds", "", 1, 50e-6, 10},
		{"quern_shard_commit_shards", "", 1, 1, 64},
		{"quern_store_append_seconds", "", 1, 50e-6, 10},
	} {
		bounds, counts := page.histogram(t, test.name, test.labels)
		if n := counts[len(counts)-1]; n < test.count {
			t.Errorf("%s: %v values", test.name, n)
		}
		if median := histogramQuantile(0.5, bounds, counts); !(median > 0) || math.IsInf(median, 0) {
			t.Errorf("%s: a median of %v", test.name, median)
		}
		finite := bounds[:len(bounds)-1]
		if finite[0] > test.from || finite[len(finite)-1] < test.upTo {
			t.Errorf("%s: buckets from %v to %v", test.name, finite[0], finite[len(finite)-1])
		}
		for i := range finite[1:] {
			if finite[i+1] > 2.5*finite[i] {
				t.Errorf("%s: no bucket between %v and %v", test.name, finite[i], finite[i+1])
			}
		}
	}
}

// TestMetricsAreInTheManual checks that the manual lists exactly the metrics that single nodes,
// cluster members and clients export.
func TestMetricsAreInTheManual(t *testing.T) {
	t.Parallel()
	member := openCluster(t, 1, testservice.Postgres(t).URL())[0]
	dir := t.TempDir()
	testcert.New(t, "test").Issue(t, "localhost").Write(t, dir, "node")
	users := testcert.Replace(t, filepath.Join(dir, "access.yaml"), []byte("enforce: false\nusers: {ann: {certificate: ann, until: 2999-12-31, rights: [operate]}}"))
	lone, err := quern.Open(t.Context(), quern.Config{
		DataDir: t.TempDir(), BackupDir: t.TempDir(), BackupContinuous: true, Shards: 8, Listen: "127.0.0.1:0", Access: users, Kinds: append(countedKinds(), purses()),
		TLSCert: filepath.Join(dir, "node.crt"), TLSKey: filepath.Join(dir, "node.key"), AllowPlaintext: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer lone.Close(context.Background())
	set := metrics.NewSet()
	for _, o := range []client.Options{{Metrics: set}, {Unary: true}} {
		c, err := client.DialWith(t.Context(), lone.GRPCAddr(), o)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
	}
	three := newTrio(t)
	three.open("n1", "n2", "n3")
	found := make(map[string]bool)
	for _, name := range slices.Concat(three.nodes["n1"].Metrics().ListMetricNames(), member.Metrics().ListMetricNames(), lone.Metrics().ListMetricNames(), set.ListMetricNames()) {
		name, _, _ = strings.Cut(name, "{")
		found[name] = true
	}
	if _, err := purseDeposit.Call(t.Context(), lone, "k", 1); err != nil {
		t.Fatal(err)
	}
	var page strings.Builder
	poll.Within(t, time.Minute, "the indexes of workflows and queues are ready", func() bool {
		lone.Metrics().WritePrometheus(&page)
		return strings.Contains(page.String(), "quern_workflow_") && strings.Contains(page.String(), "quern_queue_oldest") &&
			strings.Contains(page.String(), "quern_queue_with_dead") && strings.Contains(page.String(), "quern_queue_with_failing")
	})
	for _, m := range unlisted.FindAllStringSubmatch(page.String(), -1) {
		found[m[1]] = true
	}
	for _, m := range exposition.Metrics {
		if !found[m.Name] {
			t.Errorf("nobody has the metric %s", m.Name)
		}
		delete(found, m.Name)
	}
	for name := range found {
		t.Errorf("internal/observe/exposition does not describe %s", name)
	}
}

// countedKinds returns a workflow, a queue, and a kind that only looks like a workflow, so that its runs cannot be counted.
func countedKinds() []*grains.Kind {
	return []*grains.Kind{
		workflow.New[int, int]("Order").Kind(func(*workflow.Run, int) (int, error) { return 0, nil }),
		workflow.NewQueue[int, int]("Labels").Kind(workflow.Limits{}, nil),
		grains.New("Odd",
			grains.OnRead(grains.Read[int, int]("Odd", "Get"), func(n *int, _ *grains.View, _ int) (int, error) { return *n, nil }),
			grains.OnIndex(grains.NewIndex[int, int]("Odd", "workflow_phase"), func(*int) []int { return nil })),
	}
}

// unlisted matches the metrics of handlers, workflows and queues, which a set writes but does not list.
var unlisted = regexp.MustCompile(`(?m)^(quern_(?:method|kind|index|workflow|queue)_\w+?)(?:_bucket|_sum|_count)?\{`)

// metricsPage maps each series, with its labels, to its value.
type metricsPage map[string]float64

var (
	sample = regexp.MustCompile(`^([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)$`)
	label  = regexp.MustCompile(`^([a-zA-Z_][a-zA-Z0-9_]*)="((?:[^"\\]|\\[\\"n])*)"(?:, *|$)`)
)

// scrape reads /metrics, and fails the test on any line that is not in the Prometheus text format.
func scrape(t *testing.T, addr string) metricsPage {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	page := make(metricsPage)
	lines := bufio.NewReader(r.Body)
	for {
		line, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) && line == "" {
			return page
		}
		if err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		if line = strings.TrimSuffix(line, "\n"); line == "" || line[0] == '#' {
			continue
		}
		parts := sample.FindStringSubmatch(line)
		if parts == nil {
			t.Fatalf("not a sample: %q", line)
		}
		for rest := parts[2]; rest != ""; {
			one := label.FindString(rest)
			if one == "" {
				t.Fatalf("not a label: %q in %q", rest, line)
			}
			rest = rest[len(one):]
		}
		value, err := strconv.ParseFloat(parts[3], 64)
		series := parts[1] + "{" + parts[2] + "}"
		if _, twice := page[series]; twice || err != nil {
			t.Fatalf("%q: twice %v, %v", line, twice, err)
		}
		page[series] = value
	}
}

// histogram returns a histogram's upper bounds and its cumulative counts. The last bound is
// infinite.
func (p metricsPage) histogram(t *testing.T, name, labels string) (bounds, counts []float64) {
	t.Helper()
	buckets := make(map[float64]float64)
	prefix := name + "_bucket{" + strings.TrimPrefix(labels+",", ",") + `le="`
	for series, n := range p {
		if bound, ok := strings.CutPrefix(series, prefix); ok {
			le, err := strconv.ParseFloat(strings.TrimSuffix(bound, `"}`), 64)
			if err != nil {
				t.Fatal(err)
			}
			buckets[le] = n
		}
	}
	bounds = slices.Sorted(maps.Keys(buckets))
	for _, le := range bounds {
		counts = append(counts, buckets[le])
	}
	all := p[name+"_count{"+labels+"}"]
	if sum, ok := p[name+"_sum{"+labels+"}"]; !ok || (sum > 0) != (all > 0) {
		t.Fatalf("%s{%s}: %v values with a sum of %v", name, labels, all, sum)
	}
	if len(bounds) < 2 || !math.IsInf(bounds[len(bounds)-1], 1) || counts[len(counts)-1] != all || !slices.IsSorted(counts) {
		t.Fatalf("%s{%s}: %v values in the buckets %v with %v", name, labels, all, bounds, counts)
	}
	return bounds, counts
}

// histogramQuantile computes a quantile as PromQL's histogram_quantile does.
func histogramQuantile(q float64, bounds, counts []float64) float64 {
	rank := q * counts[len(counts)-1]
	i, _ := slices.BinarySearch(counts, rank)
	if i == len(bounds)-1 {
		return bounds[i-1]
	}
	low, below := 0.0, 0.0
	if i > 0 {
		low, below = bounds[i-1], counts[i-1]
	}
	return low + (bounds[i]-low)*(rank-below)/(counts[i]-below)
}

// TestClientsCountTogether checks that a metrics set that several clients share holds the sums of
// their counts.
func TestClientsCountTogether(t *testing.T) {
	t.Parallel()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.Background())
	set := metrics.NewSet()
	var page strings.Builder
	for range 2 {
		c, err := client.DialWith(t.Context(), node.GRPCAddr(), client.Options{Metrics: set})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
		page.Reset()
		set.WritePrometheus(&page)
		if len(set.ListMetricNames()) == 0 {
			t.Error("there are no metrics")
		}
	}
	if !strings.Contains(page.String(), "quern_client_operations_total 2\n") {
		t.Errorf("two clients with an operation each: %s", page.String())
	}
}

// TestMetricsOfMessages checks the metrics for four messages: one is applied, one is refused (and
// its sender has no OnRefusal handler), one fails, and one is paused.
func TestMetricsOfMessages(t *testing.T) {
	t.Parallel()
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), HTTP: "127.0.0.1:0", Kinds: []*grains.Kind{grains.New("Purse",
		grains.OnWrite(purseDeposit, func(_ *purse, t *grains.Turn, _ int64) (int64, error) {
			return 0, map[string]error{"closed": closed, "broken": errors.New("no till")}[t.Key()]
		}),
		grains.OnWrite(pursePay, func(_ *purse, t *grains.Turn, to payment) (int64, error) {
			purseDeposit.Send(t, to.To, to.Cents)
			return 0, nil
		}))}})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(context.Background())
	type counts struct{ ended, timed, refused, kept, failed, outgoing float64 }
	for _, step := range []struct {
		to     string
		paused bool
		want   counts
	}{
		{"bob", false, counts{ended: 1, timed: 1}},
		{"closed", false, counts{ended: 2, timed: 2, refused: 1, kept: 1}},
		{"broken", false, counts{ended: 2, timed: 2, refused: 1, kept: 1, failed: 1}},
		{"bob", true, counts{ended: 2, timed: 2, refused: 1, kept: 1, failed: 1, outgoing: 1}},
	} {
		if step.paused {
			if err := node.PauseGrains(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := pursePay.Call(t.Context(), node, "alice", payment{To: step.to}); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		await(t, func() bool {
			page := scrape(t, node.HTTPAddr())
			got := counts{
				page["quern_shard_messages_total{}"], page["quern_shard_message_delay_seconds_count{}"],
				page["quern_shard_messages_refused_total{}"], page["quern_shard_messages_kept_total{}"],
				min(1, page["quern_shard_message_failures_total{}"]), page["quern_shard_messages_outgoing{}"], // capped at 1, because the count grows with every retry
			}
			if got != step.want && time.Since(began) > time.Minute {
				t.Fatalf("after a message to %s: %+v, want %+v", step.to, got, step.want)
			}
			return got == step.want
		})
	}
}
