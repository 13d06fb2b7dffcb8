package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFormats(t *testing.T) {
	t.Parallel()
	for us, want := range map[float64]string{
		0: "0 s", 0.0421: "42.1 ns", 0.9996: "1.00 µs", 9.996: "10.0 µs", 480.2: "480 µs", 999.5: "1.00 ms", 12_345: "12.3 ms", 2.5e6: "2.50 s", 3.6e9: "3600 s",
	} {
		if got := formatMicros(us); got != want {
			t.Errorf("%v µs: got %q, want %q", us, got, want)
		}
	}
	for n, want := range map[float64]string{0: "0", 0.5: "0.50", 12: "12", 999.6: "1,000", 1_234_567.8: "1,234,568", 100_000: "100,000"} {
		if got := formatCount(n); got != want {
			t.Errorf("%v: got %q, want %q", n, got, want)
		}
	}
}

func TestSummaryStartsWithRateAndP99(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	r := Result{OpsPerSec: 131_204.4, LatencyUS: Latency{P50: 400, P99: 1234}}
	if err := r.WriteSummary(&text); err != nil || !strings.HasPrefix(text.String(), "rate       131,204 operations per second\np99        1.23 ms\n") {
		t.Errorf("%v:\n%s", err, &text)
	}
}

func TestCompare(t *testing.T) {
	// The first result is from a release that did not record the number of clients.
	file := filepath.Join(t.TempDir(), "before.json")
	const old = `{"workload":"counter-add","store":"embedded","duration_s":3,"concurrency":2,"pipeline":1,"connections":1,"keys":10,"dist":"uniform",
		"ops":3000,"ops_per_sec":1000,"cpu_s":0.003,"latency_us":{"p50":500,"p90":800,"p99":4000,"p999":5000,"max":10000}}`
	if err := os.WriteFile(file, []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	before, err := ReadResult(file)
	if err != nil {
		t.Fatal(err)
	}
	after, err := ReadResult(reported(t, func(r *Result) {
		r.CPUSeconds = 0.003
		r.Lost = 1
		r.Errors = 2
	}))
	if err != nil {
		t.Fatal(err)
	}
	want := `FIGURE                       BEFORE   AFTER    CHANGE
operations per second        1,000    2,000    +100.0 %
p99                          4.00 ms  1.00 ms  -75.0 %
p50                          500 µs   1.00 ms  +100.0 %
p90                          800 µs   1.00 ms  +25.0 %
p99.9                        5.00 ms  1.00 ms  -80.0 %
max                          10.0 ms  1.00 ms  -90.0 %
generator CPU per operation  1.00 µs  500 ns   -50.0 %
not done                     0        2        -
` + "note: the store differs: `embedded` before, `memory` after\nnote: the second run failed its check\n"
	var got strings.Builder
	if err := Compare(before, after).Write(&got); err != nil || got.String() != want {
		t.Errorf("%v: got\n%swant\n%s", err, &got, want)
	}
}

func TestReadResultRejectsOtherFiles(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "other")
	for _, text := range []string{"", "rate 5", "[]", "null", `{"error":{"code":"unavailable"}}`} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadResult(file); err == nil || !strings.Contains(err.Error(), file+" is not the result of a run") {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestCompareSeveralCoresAndCalls(t *testing.T) {
	t.Parallel()
	file := func(rate int, cores ...int) string {
		const row = `{"workload":"call","duration_s":5,"cores":%d,"backlog":7,"calls":[{"method":"A/B"},{"method":"A/C","ops_per_sec":%d}]}` + "\n"
		var text []byte
		for _, n := range cores {
			text = fmt.Appendf(text, row, n, n*rate)
		}
		path := filepath.Join(t.TempDir(), "cores.json")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	var table strings.Builder
	c, err := CompareFiles(file(100, 1, 2, 4), file(50, 1, 2))
	if err != nil || c.Write(&table) != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"cores 2: A/C per second 200 100 -50.0 %", "never sent 7 7", "are left out"} {
		if !strings.Contains(strings.Join(strings.Fields(table.String()), " "), want) {
			t.Errorf("the table lacks %q:\n%s", want, &table)
		}
	}
	for _, cores := range [][]int{{0}, {0, 0}, {1, 2, 1, 2}} {
		if _, err := CompareFiles(file(1, 1, 2), file(1, cores...)); err == nil {
			t.Errorf("the results for the cores %v were accepted", cores)
		}
	}
}
