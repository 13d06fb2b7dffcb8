// Package figure keeps the limits on times and rates out of tests, and checks them in benchmarks.
//
// A test must pass on a busy machine, so it only logs the figures that it passes to [AtMost]. A benchmark
// that calls [Measure] runs the same test alone, reports its figures, and fails if one exceeds its limit.
// The target "make limits" checks all tests that are passed to Measure, and all benchmarks that have figures.
package figure

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

var measuring = flag.Bool("figures", false, "fail a test if a time or a rate exceeds its limit")

// marker starts the log line of a figure.
const marker = "figure: "

// Measuring reports whether the limits apply to tests.
func Measuring() bool { return *measuring }

// AtMost logs a figure, and reports whether it is within its limit. The unit must not contain spaces.
// A benchmark fails above the limit, and so does a test that [Measure] runs.
func AtMost(tb testing.TB, unit string, got, limit float64) bool {
	tb.Helper()
	tb.Logf("%s%.5g %s (limit %.5g)", marker, got, unit, limit)
	b, isBenchmark := tb.(*testing.B)
	if isBenchmark {
		b.ReportMetric(got, unit)
	}
	within := got <= limit
	if !within && (isBenchmark || Measuring()) {
		tb.Errorf("%.5g %s exceeds the limit of %.5g", got, unit, limit)
	}
	return within
}

// Within is like [AtMost] for a duration, which it reports in milliseconds.
func Within(tb testing.TB, name string, took, limit time.Duration) bool {
	tb.Helper()
	return AtMost(tb, name+"-ms", 1000*took.Seconds(), 1000*limit.Seconds())
}

// AtLeast reports a figure of a benchmark, which fails below the limit.
func AtLeast(b *testing.B, unit string, got, limit float64) {
	b.Helper()
	b.Logf("%s%.5g %s (at least %.5g)", marker, got, unit, limit)
	b.ReportMetric(got, unit)
	if got < limit {
		b.Errorf("%.5g %s is below the limit of %.5g", got, unit, limit)
	}
}

// Measure runs each of the package's named tests in a new process, one subtest at a time, and reports
// the highest figure of each unit.
func Measure(b *testing.B, tests ...string) {
	b.Helper()
	for _, test := range tests {
		b.Run(test, func(b *testing.B) {
			for b.Loop() {
				measure(b, test)
			}
		})
	}
}

func measure(b *testing.B, test string) {
	b.Helper()
	cmd := exec.CommandContext(b.Context(), os.Args[0], "-test.run=^"+test+"$", "-test.v", "-test.parallel=1", "-figures")
	output, err := cmd.CombinedOutput()
	log := string(output)
	if err != nil {
		b.Fatalf("%v\n%s", err, log)
	}
	if strings.Contains(log, "--- SKIP: "+test+" ") {
		b.Skip(log)
	}
	highest := make(map[string]float64)
	for _, line := range strings.Split(log, marker)[1:] {
		var got float64
		var unit string
		if _, err := fmt.Sscan(line, &got, &unit); err != nil {
			b.Fatalf("cannot read the figure in %q: %v", line, err)
		}
		highest[unit] = max(highest[unit], got)
	}
	if len(highest) == 0 {
		b.Fatalf("%s has logged no figure:\n%s", test, log)
	}
	for unit, got := range highest {
		b.ReportMetric(got, unit)
	}
}
