package bench

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"text/tabwriter"
)

// maxResultFile limits the size of a file that ReadResult reads.
const maxResultFile = 16 << 20

// ReadResult reads a result from a file with its JSON form, or from a directory that
// [Result.WriteDir] has written. The result has no series and no histogram.
func ReadResult(path string) (*Result, error) {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, ResultFile)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	defer f.Close()
	r := new(Result)
	err = json.NewDecoder(io.LimitReader(f, maxResultFile)).Decode(r)
	if err == nil && (r.Workload == "" || r.DurationS <= 0) {
		err = errors.New("it has no workload or no duration")
	}
	if err != nil {
		return nil, fmt.Errorf("bench: %s is not the result of a run: %w", path, err)
	}
	return r, nil
}

// Comparison shows how the figures of two runs differ.
type Comparison struct {
	// Changes starts with the rate and the p99.
	Changes []Change `json:"changes"`
	// Notes names the settings in which the runs differ, and any run that failed its check.
	Notes []string `json:"notes"`
}

// Change is one figure of two runs.
type Change struct {
	// Name identifies the figure. A name that ends in "_us" is a time in microseconds.
	Name   string  `json:"name"`
	Before float64 `json:"before"`
	After  float64 `json:"after"`

	label  string
	format func(float64) string
}

// Compare compares two runs. It leaves out the target's CPU time unless both runs have measured it.
func Compare(before, after *Result) Comparison {
	c := Comparison{Notes: []string{}}
	add := func(name, label string, format func(float64) string, before, after float64) {
		c.Changes = append(c.Changes, Change{name, before, after, label, format})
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
	for _, setting := range [][3]string{
		{"workload", before.Workload, after.Workload},
		{"method", before.Call, after.Call},
		{"request", before.Request, after.Request},
		{"payload", fmt.Sprint(before.Payload), fmt.Sprint(after.Payload)},
		{"store", before.Store, after.Store},
		{"load", before.load(), after.load()},
	} {
		if setting[1] != setting[2] {
			c.Notes = append(c.Notes, fmt.Sprintf("the %s differs: %#.200q before, %#.200q after", setting[0], setting[1], setting[2]))
		}
	}
	if !before.OK() {
		c.Notes = append(c.Notes, "the first run failed its check")
	}
	if !after.OK() {
		c.Notes = append(c.Notes, "the second run failed its check")
	}
	return c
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
