package bench

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"text/tabwriter"
)

// WriteSummary writes the result for people to read, starting with the rate and the p99. The summary
// does not include [Result.Verdict].
func (r *Result) WriteSummary(w io.Writer) error {
	l := r.LatencyUS
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "rate\t%s operations per second\n", formatCount(r.OpsPerSec))
	fmt.Fprintf(t, "p99\t%s\n", formatMicros(l.P99))
	fmt.Fprintf(t, "latency\tp50 %s  p90 %s  p99 %s  p99.9 %s  max %s\n",
		formatMicros(l.P50), formatMicros(l.P90), formatMicros(l.P99), formatMicros(l.P999), formatMicros(l.Max))
	fmt.Fprintf(t, "workload\t%s: %s\n", r.Workload, r.describe())
	if len(r.Calls) > 1 {
		for _, c := range r.Calls {
			fmt.Fprintf(t, "\t%s\t%s\n", c.Method, c.Summary())
		}
	}
	fmt.Fprintf(t, "target\t%s, store %s\n", r.Target, r.Store)
	fmt.Fprintf(t, "load\t%s\n", r.load())
	fmt.Fprintf(t, "done\t%s operations in %s\n", formatCount(float64(r.Ops)), formatMicros(r.DurationS*1e6))
	for _, side := range r.Sides() {
		fmt.Fprintf(t, "%s\t%s\n", side.Name, side)
	}
	fmt.Fprintf(t, "not done\t%d errors, %d unknown\n", r.Errors, r.Unknown)
	for _, reason := range slices.Sorted(maps.Keys(r.ErrorsByReason)) {
		fmt.Fprintf(t, "\t%s %d\n", reason, r.ErrorsByReason[reason])
	}
	if r.Backlog > 0 {
		fmt.Fprintf(t, "backlog\t%d operations were scheduled but never sent, and the latency includes their wait until the end\n", r.Backlog)
	}
	if r.Interrupted {
		fmt.Fprintf(t, "ended\tearly, by a signal\n")
	}
	for _, note := range r.Notes {
		fmt.Fprintf(t, "note\t%s\n", note)
	}
	for _, limit := range r.Exceeded {
		fmt.Fprintf(t, "failed\t%s\n", limit)
	}
	if r.Violations > 0 {
		fmt.Fprintf(t, "wrong\t%d replies were incorrect, for example:\n", r.Violations)
	}
	for _, example := range r.Examples {
		fmt.Fprintf(t, "\t%s\n", example)
	}
	return t.Flush()
}

// Summary returns the figures of a call as one line.
func (c *CallResult) Summary() string {
	return fmt.Sprintf("%s per second, p50 %s, p99 %s, %d refused, %d not done",
		formatCount(c.OpsPerSec), formatMicros(c.LatencyUS.P50), formatMicros(c.LatencyUS.P99), c.Refused, c.Errors+c.Unknown)
}

// Verdict returns the outcome of the check as one line. Scripts parse the line of the built-in
// workloads, so its format must not change.
func (r *Result) Verdict() string {
	if r.Call != "" {
		return "not checked: only the built-in workloads can detect lost or doubled writes"
	}
	return fmt.Sprintf("acked %d applied %d lost %d doubled %d", r.Acked, r.Applied, r.Lost, r.Doubled)
}

// Headline returns the rate and the p99 as one line.
func (r *Result) Headline() string {
	return fmt.Sprintf("%s operations per second, p99 %s", formatCount(r.OpsPerSec), formatMicros(r.LatencyUS.P99))
}

// describe says what an operation of the run does.
func (r *Result) describe() string {
	if r.Call != "" {
		return r.Call
	}
	return Describe(r.Workload)
}

// load describes the workers, the keys and the pace of the run.
func (r *Result) load() string {
	loop := "closed loop"
	if r.Rate > 0 {
		loop = strconv.FormatFloat(r.Rate, 'f', -1, 64) + " scheduled per second"
	}
	if r.IdempotencyKeys {
		loop += ", idempotency keys"
	}
	return fmt.Sprintf("%s, %d keys, %s, %s", r.Spread(), r.Keys, r.Dist, loop)
}

// formatMicros formats a time that is given in microseconds, with three significant digits and the
// unit that suits it.
func formatMicros(us float64) string {
	if us == 0 {
		return "0 s"
	}
	value, unit := us*1e3, "ns"
	for _, larger := range []string{"µs", "ms", "s"} {
		if value < 999.5 {
			break
		}
		value, unit = value/1e3, larger
	}
	return threeDigits(value) + " " + unit
}

func threeDigits(value float64) string {
	decimals := 0
	if value < 9.995 {
		decimals = 2
	} else if value < 99.95 {
		decimals = 1
	}
	return strconv.FormatFloat(value, 'f', decimals, 64)
}

// formatCount rounds a number that is not negative, and separates its thousands with commas. A
// fraction below 100 keeps three digits.
func formatCount(n float64) string {
	if n < 100 && n != float64(int(n)) {
		return threeDigits(n)
	}
	text := strconv.FormatFloat(n, 'f', 0, 64)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
