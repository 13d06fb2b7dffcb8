package bench

import (
	_ "embed"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"time"
)

// Names of the files that WriteDir creates.
const (
	ResultFile    = "result.json"
	HistogramFile = "latency.hgrm" // HdrHistogram's percentile text, in µs
	SeriesFile    = "series.csv"   // one row per interval, latencies in µs
	ReportFile    = "report.html"
)

// About describes the run in the report.
type About struct {
	// Command is a command line that repeats the run.
	Command string
	// Version is the version of Quern. Go and Platform describe the process that ran the
	// benchmark.
	Version, Go, Platform string
}

//go:embed report.html.tmpl
var reportText string

// WriteDir writes the result, its histogram, its series and a self-contained HTML report to dir.
// WriteDir creates dir if necessary.
func (r *Result) WriteDir(dir string, about About) error {
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // other users may read it
		return fmt.Errorf("bench: report: %w", err)
	}
	for name, write := range map[string]func(io.Writer) error{
		ResultFile: func(w io.Writer) error {
			e := json.NewEncoder(w)
			e.SetIndent("", "  ")
			return e.Encode(r)
		},
		HistogramFile: func(w io.Writer) error {
			_, err := r.Histogram.PercentilesPrint(w, 5, float64(time.Microsecond))
			return err
		},
		SeriesFile: r.writeSeries,
		ReportFile: func(w io.Writer) error { return r.writeReport(w, about) },
	} {
		f, err := os.Create(filepath.Join(dir, name))
		if err == nil {
			err = errors.Join(write(f), f.Close())
		}
		if err != nil {
			return fmt.Errorf("bench: report: %w", err)
		}
	}
	return nil
}

func (r *Result) writeSeries(w io.Writer) error {
	c := csv.NewWriter(w)
	rows := [][]string{{"start_s", "ops", "errors", "unknown", "p50_us", "p99_us", "max_us"}}
	for _, p := range r.Series {
		rows = append(rows, []string{
			strconv.FormatFloat(p.Start.Seconds(), 'f', 0, 64),
			strconv.FormatInt(p.Ops, 10), strconv.FormatInt(p.Errors, 10), strconv.FormatInt(p.Unknown, 10),
			microseconds(p.P50), microseconds(p.P99), microseconds(p.Max),
		})
	}
	return c.WriteAll(rows)
}

// writeReport writes the HTML report.
func (r *Result) writeReport(w io.Writer, about About) error {
	t, err := template.New("report").Parse(reportText)
	if err != nil {
		return err
	}
	return t.Execute(w, struct {
		*Result
		About
		CPUs   int
		Charts []chart
		Rows   []reportRow
	}{r, about, runtime.NumCPU(), r.charts(), r.rows()})
}

// reportRow is a row of the report's table of results.
type reportRow struct{ Name, Value, Note string }

func (r *Result) rows() []reportRow {
	l := r.LatencyUS
	rows := []reportRow{
		{"Rate", formatCount(r.OpsPerSec), "operations per second"},
		{"p99", formatMicros(l.P99), ""},
		{"Workload", r.Workload, r.describe()},
		{"Target", r.Target, "store " + r.Store},
		{"Load", r.load(), ""},
		{"Duration", formatMicros(r.DurationS * 1e6), r.Started.Format(time.RFC3339)},
		{"Done", formatCount(float64(r.Ops)), ""},
		{"Errors", strconv.FormatInt(r.Errors, 10), "refused and not applied"},
		{"Unknown", strconv.FormatInt(r.Unknown, 10), "may have been applied"},
		{"Backlog", strconv.FormatInt(r.Backlog, 10), "scheduled but never sent"},
		{"p50", formatMicros(l.P50), ""},
		{"p90", formatMicros(l.P90), ""},
		{"p99.9", formatMicros(l.P999), ""},
		{"max", formatMicros(l.Max), ""},
	}
	for _, c := range r.Calls {
		rows = append(rows, reportRow{c.Method, c.Summary(), "weight " + strconv.Itoa(c.Weight)})
	}
	for _, s := range r.Sides() {
		rows = append(rows, reportRow{"CPU and memory of the " + s.Name, s.String(), ""})
	}
	rows = append(rows, []reportRow{
		{"Violations", strconv.FormatInt(r.Violations, 10), "incorrect replies"},
		{"Keys not read back", strconv.Itoa(r.Unread), ""},
	}...)
	for _, reason := range slices.Sorted(maps.Keys(r.ErrorsByReason)) {
		rows = append(rows, reportRow{reason, strconv.FormatInt(r.ErrorsByReason[reason], 10), "errors and unknown outcomes with this reason"})
	}
	return rows
}
