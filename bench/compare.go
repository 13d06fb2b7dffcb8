package bench

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"text/tabwriter"
)

// maxResultFile limits the size of a file that ReadResult reads.
const maxResultFile = 16 << 20

// ReadResult reads a result from a file with its JSON form, or from a directory that
// [Result.WriteDir] has written. The result has no series and no histogram.
func ReadResult(path string) (*Result, error) {
	all, err := readResults(path)
	if err != nil {
		return nil, err
	}
	if len(all) > 1 {
		return nil, fmt.Errorf("bench: %s has %d results instead of one", path, len(all))
	}
	return all[0], nil
}

// readResults returns one result, or several for increasing numbers of cores.
func readResults(path string) ([]*Result, error) {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, ResultFile)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	defer f.Close()
	var all []*Result
	for rows := json.NewDecoder(io.LimitReader(f, maxResultFile)); len(all) == 0 || rows.More(); {
		r := new(Result)
		err := rows.Decode(r)
		if err == nil && (r.Workload == "" || r.DurationS <= 0) {
			err = errors.New("it has no workload or no duration")
		}
		if err != nil {
			return nil, fmt.Errorf("bench: %s is not the result of a run: %w", path, err)
		}
		if len(all) > 0 && r.Cores <= all[len(all)-1].Cores {
			return nil, fmt.Errorf("bench: %s has the results of several runs; put each into its own file", path)
		}
		all = append(all, r)
	}
	return all, nil
}

// CompareFiles compares the results at two paths; see [ReadResult]. A file may also have one result for
// each number of cores, and those with the same number are then compared.
func CompareFiles(before, after string) (Comparison, error) {
	first, err := readResults(before)
	if err != nil {
		return Comparison{}, err
	}
	second, err := readResults(after)
	if err != nil {
		return Comparison{}, err
	}
	if len(first) == 1 && len(second) == 1 {
		return Compare(first[0], second[0]), nil
	}
	all, pairs := Comparison{Notes: []string{}}, 0
	for _, b := range first {
		i := slices.IndexFunc(second, func(a *Result) bool { return a.Cores == b.Cores })
		if i < 0 {
			continue
		}
		pairs++
		c, prefix := Compare(b, second[i]), fmt.Sprintf("cores %d: ", b.Cores)
		for _, change := range c.Changes {
			change.Cores, change.label = b.Cores, prefix+change.label
			all.Changes = append(all.Changes, change)
		}
		for _, note := range c.Notes {
			all.Notes = append(all.Notes, prefix+note)
		}
	}
	if pairs == 0 {
		return Comparison{}, fmt.Errorf("bench: %s and %s have no results for the same number of cores", before, after)
	}
	if pairs < max(len(first), len(second)) {
		all.Notes = append(all.Notes, "the numbers of cores that only one run has measured are left out")
	}
	return all, nil
}

// Comparison shows how the figures of two runs differ.
type Comparison struct {
	// Changes starts with the rate and the p99.
	Changes []Change `json:"changes"`
	// Notes names the settings in which the runs differ and any run that failed, and repeats the runs' own notes.
	Notes []string `json:"notes"`
}

// Change is one figure of two runs.
type Change struct {
	// Name identifies the figure. A name that ends in "_us" is a time in microseconds.
	Name   string  `json:"name"`
	Before float64 `json:"before"`
	After  float64 `json:"after"`
	// Method and Cores are set if the figure covers only one call of a mix, or one number of cores.
	Method string `json:"method,omitempty"`
	Cores  int    `json:"cores,omitempty"`

	label  string
	format func(float64) string
}

// Compare compares two runs. It leaves out the target's CPU time unless both runs have measured it.
func Compare(before, after *Result) Comparison {
	c := Comparison{Notes: []string{}}
	add := func(name, label string, format func(float64) string, before, after float64) {
		c.Changes = append(c.Changes, Change{Name: name, Before: before, After: after, label: label, format: format})
	}
	b, a := before.LatencyUS, after.LatencyUS
	add("ops_per_sec", "operations per second", formatCount, before.OpsPerSec, after.OpsPerSec)
	add("p99_us", "p99", formatMicros, b.P99, a.P99)
	add("p50_us", "p50", formatMicros, b.P50, a.P50)
	add("p90_us", "p90", formatMicros, b.P90, a.P90)
	add("p999_us", "p99.9", formatMicros, b.P999, a.P999)
	add("max_us", "max", formatMicros, b.Max, a.Max)
	for i, side := range before.Sides() {
		if other := after.Sides()[i]; side.Note == "" && other.Note == "" {
			add(side.Name+"_cpu_per_op_us", side.Name+" CPU per operation", formatMicros, side.PerOp, other.PerOp)
		}
	}
	add("not_done", "not done", formatCount, float64(before.Errors+before.Unknown), float64(after.Errors+after.Unknown))
	if before.Refused+after.Refused > 0 {
		add("refused", "refused by the method", formatCount, float64(before.Refused), float64(after.Refused))
	}
	if before.Backlog+after.Backlog > 0 {
		add("backlog", "never sent", formatCount, float64(before.Backlog), float64(after.Backlog))
	}
	if len(before.Calls) > 1 || len(after.Calls) > 1 {
		compareCalls(&c, before.Calls, after.Calls)
	}
	for _, setting := range [][3]string{
		{"workload", before.Workload, after.Workload},
		{"method", before.Call, after.Call},
		{"request", before.Request, after.Request},
		{"payload", fmt.Sprint(before.Payload), fmt.Sprint(after.Payload)},
		{"store", before.Store, after.Store},
		{"load", before.load(), after.load()},
		{"warm-up", formatMicros(before.WarmupS * 1e6), formatMicros(after.WarmupS * 1e6)},
		{"number of cores", fmt.Sprint(before.Cores), fmt.Sprint(after.Cores)},
		{"set of counted nodes", before.targetScope(), after.targetScope()},
	} {
		if setting[1] != setting[2] {
			c.Notes = append(c.Notes, fmt.Sprintf("the %s differs: %#.200q before, %#.200q after", setting[0], setting[1], setting[2]))
		}
	}
	c.Notes = append(c.Notes, remarks("first", before)...)
	c.Notes = append(c.Notes, remarks("second", after)...)
	return c
}

// compareCalls compares the methods that both runs have called. If a mix has a method several times, they are
// paired in their order.
func compareCalls(c *Comparison, before, after []CallResult) {
	after = slices.Clone(after)
	for _, b := range before {
		i := slices.IndexFunc(after, func(a CallResult) bool { return a.Method == b.Method })
		if i < 0 {
			continue
		}
		a := after[i]
		after = slices.Delete(after, i, i+1)
		add := func(name, label string, format func(float64) string, before, after float64) {
			c.Changes = append(c.Changes, Change{Name: name, Before: before, After: after, Method: b.Method, label: b.Method + " " + label, format: format})
		}
		add("ops_per_sec", "per second", formatCount, b.OpsPerSec, a.OpsPerSec)
		add("p99_us", "p99", formatMicros, b.LatencyUS.P99, a.LatencyUS.P99)
		add("not_done", "not done", formatCount, float64(b.Errors+b.Unknown), float64(a.Errors+a.Unknown))
		if a.Call != b.Call {
			c.Notes = append(c.Notes, "the request or the weight of "+b.Method+" differs")
		}
	}
}

// remarks returns the notes of a comparison that concern only one of its runs.
func remarks(which string, r *Result) (all []string) {
	if !r.OK() {
		all = append(all, "the "+which+" run failed its check")
	}
	if r.Interrupted {
		all = append(all, "the "+which+" run was interrupted")
	}
	for _, note := range slices.Concat(r.Exceeded, r.Notes) {
		all = append(all, "in the "+which+" run, "+note)
	}
	return all
}

// Write writes a comparison that [Compare] has returned as a table for people to read.
func (c Comparison) Write(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "FIGURE\tBEFORE\tAFTER\tCHANGE")
	for _, f := range c.Changes {
		change := "-"
		if f.Before > 0 {
			change = fmt.Sprintf("%+.1f %%", (f.After/f.Before-1)*100)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", f.label, f.format(f.Before), f.format(f.After), change)
	}
	for _, note := range c.Notes {
		fmt.Fprintf(t, "note: %s\n", note)
	}
	return t.Flush()
}
