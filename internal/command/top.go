package command

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/term"

	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/duration"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type topCommand struct {
	remote
	Every  time.Duration `default:"2s" placeholder:"D" help:"How often to refresh the display, if the output is a terminal."`
	Lines  int           `default:"10" placeholder:"N" help:"Maximum number of rows in each table."`
	Writes bool          `help:"Rank hot keys by writes instead of by all calls."`
	Check  bool          `help:"Print the report once instead of refreshing it, and exit with 1 if there are any problems."`
}

// topResult is the --json output of top.
type topResult struct {
	Well       bool         `json:"well"`
	Findings   []topFinding `json:"findings"`
	Operations float64      `json:"operations_per_second"`
	// Median and Slowest are the p50 and p99 latencies in seconds, or 0 if unknown.
	Median   float64      `json:"median"`
	Slowest  float64      `json:"slowest"`
	Status   statusResult `json:"status"`
	Nodes    []topNode    `json:"nodes"`
	Hot      []topKey     `json:"hot"`
	Waits    []topWait    `json:"waits"`
	Messages []topFailure `json:"messages"`
	// Troubled is the number of grains whose messages failed or were refused, including the grains
	// that are not listed in Messages.
	Troubled uint64 `json:"troubled_grains"`
	// BackupLag is the lag of the continuous backup in seconds, if there is one.
	BackupLag *float64 `json:"backup_lag,omitempty"`
	// Queries has an element for each node at which query methods are watched.
	Queries []topQueries `json:"queries,omitempty"`
	// Indexes has the indexes that have recently been queried. Those that take the most time come first.
	Indexes []topIndex `json:"indexes,omitempty"`
}

type topIndex struct {
	Kind      string  `json:"kind"`
	Index     string  `json:"index"`
	Operation string  `json:"operation"`
	Queries   float64 `json:"queries_per_second"`
	Median    float64 `json:"median"`
	Slowest   float64 `json:"slowest"`
	// Entries covers the time since the nodes started, and assumes at least one result for each query.
	Entries float64 `json:"entries_per_result"`
}

type topQueries struct {
	Node    string  `json:"node"`
	Windows uint64  `json:"windows"`
	Runs    float64 `json:"runs_per_second"`
	// Oldest is the time in seconds for which the oldest due run has waited.
	Oldest float64 `json:"oldest"`
}

type topFinding struct {
	Urgent bool     `json:"urgent"`
	Alert  string   `json:"alert,omitempty"`
	Nodes  []string `json:"nodes,omitempty"`
	What   string   `json:"what"`
	Remedy string   `json:"remedy"`
}

type topNode struct {
	Node       string  `json:"node"`
	Operations float64 `json:"operations_per_second"`
	Median     float64 `json:"median"`
	Slowest    float64 `json:"slowest"`
	Waiting    uint64  `json:"waiting"`
	Grains     uint64  `json:"grains"`
}

type topKey struct {
	Kind       string  `json:"kind"`
	Key        string  `json:"key"`
	Node       string  `json:"node"`
	Operations float64 `json:"operations_per_second"`
}

// topWait is a key for which calls are waiting. All times are in seconds.
type topWait struct {
	Kind    string  `json:"kind"`
	Key     string  `json:"key"`
	Node    string  `json:"node"`
	Waiting uint32  `json:"waiting"`
	Longest float64 `json:"longest"`
	// Average is the recent average number of waiting calls.
	Average float64 `json:"average"`
	Holder  string  `json:"holder,omitempty"`
	HeldFor float64 `json:"held_for,omitempty"`
}

type topFailure struct {
	Kind    string    `json:"kind"`
	Key     string    `json:"key"`
	Node    string    `json:"node"`
	Refused bool      `json:"refused"`
	Why     string    `json:"why"`
	At      time.Time `json:"at"`
}

func (k *topCommand) resultOf(a *quernv1.MaintenanceServiceActivityResponse) topResult {
	r := topResult{
		Well: len(a.GetFindings()) == 0, Findings: []topFinding{}, Status: statusOf(a.GetStatus()),
		Nodes: []topNode{}, Hot: []topKey{}, Waits: []topWait{}, Messages: []topFailure{},
		Troubled: a.GetTroubledGrains(),
	}
	for _, f := range a.GetFindings() {
		r.Findings = append(r.Findings, topFinding{f.GetUrgent(), f.GetAlert(), f.GetNodes(), f.GetWhat(), f.GetRemedy()})
	}
	for _, n := range a.GetStatus().GetNodes() {
		if b := n.GetBackups(); b != nil && b.LagSeconds != nil && (r.BackupLag == nil || b.GetLagSeconds() < *r.BackupLag) {
			r.BackupLag = b.LagSeconds
		}
	}
	if points := a.GetPoints(); len(points) > 0 {
		r.Median, r.Slowest = points[len(points)-1].GetMedian(), points[len(points)-1].GetSlowest()
	}
	for _, n := range a.GetNodes() {
		r.Operations += n.GetOperations()
		if q := n.GetQueries(); q != nil {
			r.Queries = append(r.Queries, topQueries{n.GetNode(), q.GetWindows(), q.GetRuns(), q.GetOldest()})
		}
		r.Nodes = append(r.Nodes, topNode{n.GetNode(), n.GetOperations(), n.GetMedian(), n.GetSlowest(), n.GetWaiting(), n.GetGrains()})
	}
	for _, ix := range a.GetIndexes() {
		if ix.GetRate() > 0 {
			r.Indexes = append(r.Indexes, topIndex{
				Kind: ix.GetKind(), Index: ix.GetIndex(), Operation: ix.GetOperation(), Queries: ix.GetRate(),
				Median: ix.GetTook().GetMedian(), Slowest: ix.GetTook().GetSlowest(),
				Entries: float64(ix.GetEntries()) / float64(max(1, ix.GetResults(), ix.GetQueries())),
			})
		}
	}
	hot := a.GetHot()
	if k.Writes {
		hot = a.GetWritten()
	}
	for _, h := range hot {
		r.Hot = append(r.Hot, topKey{h.GetKind(), h.GetKey(), h.GetNode(), h.GetOperations()})
	}
	for _, w := range a.GetWaits() {
		one := topWait{Kind: w.GetKind(), Key: w.GetKey(), Node: w.GetNode(), Waiting: w.GetWaiting(), Longest: w.GetLongest(), Average: w.GetAverage()}
		if holders := w.GetLock().GetHolders(); len(holders) > 0 {
			one.Holder, one.HeldFor = holders[0].GetOwner(), holders[0].GetHeldFor().AsDuration().Seconds()
		}
		r.Waits = append(r.Waits, one)
	}
	for _, t := range a.GetTroubles() {
		r.Messages = append(r.Messages, topFailure{t.GetKind(), t.GetKey(), t.GetNode(), t.GetRefused(), t.GetWhy(), time.UnixMilli(t.GetAtMs()).UTC()})
	}
	return r
}

// Run prints the cluster's health and load. On a terminal, the output is refreshed until the
// command is interrupted. Other output is printed once.
func (k *topCommand) Run(ctx context.Context, a *app) error {
	if k.Every <= 0 || k.Lines <= 0 {
		return cli.Usagef("--every %v, --lines %d: both must be greater than 0", k.Every, k.Lines)
	}
	screen, _ := a.out.Writer.(*os.File)
	if !a.out.terminal || k.JSON || k.Check {
		return k.call(ctx, a, func(ctx context.Context, c connection) error {
			activity, err := c.Activity(ctx)
			if err != nil {
				return err
			}
			result := k.resultOf(activity)
			if k.JSON {
				a.printJSON(result)
			} else {
				result.write(a.stdout, k.Lines)
			}
			if k.Check && !result.Well {
				return errReported
			}
			return nil
		})
	}
	return k.follow(ctx, a, screen)
}

// follow refreshes the screen until interrupted.
func (k *topCommand) follow(ctx context.Context, a *app, screen *os.File) error {
	ctx, release := untilSignal(ctx)
	defer release()
	every := time.NewTicker(k.Every)
	defer every.Stop()
	shown := false
	err := k.untilInterrupted(ctx, a, func(ctx context.Context, begun func(), c connection) error {
		for {
			var text bytes.Buffer
			activity, err := c.Activity(ctx)
			switch {
			case err == nil:
				begun()
				shown = true
				k.resultOf(activity).write(&text, k.Lines)
			case !shown || ctx.Err() != nil:
				return err
			default: // show the error and keep polling, because the node may come back
				fmt.Fprintf(&text, "%s: %s\n", time.Now().Format(time.TimeOnly), oneLine(err.Error()))
			}
			repaint(a.out, screen, escapeControls(text.String()))
			select {
			case <-every.C:
			case <-ctx.Done():
				return nil
			}
			if a.out.err != nil {
				return nil //nolint:nilerr // the output can no longer be written
			}
		}
	})
	if ctx.Err() != nil && shown {
		return nil
	}
	return err
}

// repaint replaces the contents of the terminal with as much of the given text as fits.
func repaint(w *output, screen *os.File, text string) {
	const home, clearLine, clearBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	width, height, err := term.GetSize(int(screen.Fd()))
	if err != nil || width == 0 || height == 0 { // a serial line has no size
		width, height = 80, 24
	}
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	var out strings.Builder
	out.WriteString(home)
	for _, line := range lines[:min(len(lines), height-1)] {
		if r := []rune(line); len(r) > width {
			line = string(r[:width])
		}
		out.WriteString(line + clearLine + "\r\n")
	}
	out.WriteString(clearBelow)
	_, _ = w.writeRaw([]byte(out.String())) // w records the error
}

func (r topResult) write(w io.Writer, rows int) {
	fmt.Fprintln(w, r.headline())
	for _, f := range r.Findings {
		mark := "-"
		if f.Urgent {
			mark = "!"
		}
		about := ""
		if len(f.Nodes) > 0 {
			about = strings.Join(f.Nodes, ", ") + ": "
		}
		fmt.Fprintf(w, "\n%s %s%s\n  %s\n", mark, printable(about), printable(f.What), f.Remedy)
	}
	fmt.Fprintf(w, "\n%s operations per second", rate(r.Operations))
	if r.Slowest > 0 {
		fmt.Fprintf(w, ", p50 %s, p99 %s", seconds(r.Median), seconds(r.Slowest))
	}
	fmt.Fprintf(w, "; %d of %d shards served\n", r.Status.ShardsOwned, r.Status.ShardsTotal)
	if r.BackupLag != nil {
		fmt.Fprintf(w, "the continuous backup is %.1f s behind\n", *r.BackupLag)
	}
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tSTATE\tSHARDS\tPER SECOND\tP99\tWAITING\tGRAINS")
	for i, n := range r.Nodes[:min(len(r.Nodes), rows)] {
		of := r.Status.Nodes[i]
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\t%d\t%d\n", printable(n.Node), of.State, of.Shards, rate(n.Operations), seconds(n.Slowest), n.Waiting, n.Grains)
	}
	if len(r.Queries) > 0 {
		fmt.Fprintln(t, "\nLIVE QUERIES ON\tWINDOWS\tRUNS PER SECOND\tOLDEST DUE RUN")
	}
	for _, q := range r.Queries[:min(len(r.Queries), rows)] {
		fmt.Fprintf(t, "%s\t%d\t%s\t%s\n", printable(q.Node), q.Windows, rate(q.Runs), seconds(q.Oldest))
	}
	if len(r.Hot) > 0 {
		fmt.Fprintln(t, "\nHOT KEY\tKIND\tPER SECOND\tNODE")
	}
	for _, k := range r.Hot[:min(len(r.Hot), rows)] {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", printable(shorten(k.Key)), printable(k.Kind), rate(k.Operations), printable(k.Node))
	}
	if len(r.Indexes) > 0 {
		fmt.Fprintln(t, "\nINDEX\tQUERY\tPER SECOND\tP50\tP99\tENTRIES PER RESULT")
	}
	for _, ix := range r.Indexes[:min(len(r.Indexes), rows)] {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", printable(ix.Kind+"/"+ix.Index), printable(ix.Operation),
			rate(ix.Queries), seconds(ix.Median), seconds(ix.Slowest), rate(ix.Entries))
	}
	if len(r.Waits) > 0 {
		fmt.Fprintln(t, "\nLOCK\tHELD BY\tFOR\tWAITING\tLONGEST")
	}
	for _, k := range r.Waits[:min(len(r.Waits), rows)] {
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\t%s\n", printable(shorten(k.Key)), printable(shorten(k.Holder)), seconds(k.HeldFor), k.Waiting, seconds(k.Longest))
	}
	if len(r.Messages) > 0 {
		fmt.Fprintln(t, "\nMESSAGES OF\tKIND\tSTATUS\tWHY")
	}
	for _, m := range r.Messages[:min(len(r.Messages), rows)] {
		happens := "retrying"
		if m.Refused {
			happens = "needs attention"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", printable(shorten(m.Key)), printable(m.Kind), happens, printable(shorten(m.Why)))
	}
	_ = t.Flush() // a.out records the error
	if listed := uint64(min(len(r.Messages), rows)); r.Troubled > listed {
		fmt.Fprintf(w, "Showing the latest %d of %d grains; use --lines to list up to 1000.\n", listed, r.Troubled)
	}
}

func (r topResult) headline() string {
	name, urgent := cmp.Or(r.Status.Cluster, "quern"), 0
	for _, f := range r.Findings {
		if f.Urgent {
			urgent++
		}
	}
	switch {
	case r.Well:
		return name + ": all is well"
	case urgent == 0:
		return fmt.Sprintf("%s: serving; non-urgent problems: %d", name, len(r.Findings))
	default:
		return fmt.Sprintf("%s: urgent problems: %d", name, urgent)
	}
}

// rate formats a rate, with one decimal place if the rate is below 10.
func rate(n float64) string {
	if n < 10 {
		return strconv.FormatFloat(n, 'f', 1, 64)
	}
	return strconv.FormatFloat(n, 'f', 0, 64)
}

// seconds formats a time with at most one decimal place, or as a dash if the time is unknown.
func seconds(n float64) string {
	if n == 0 {
		return "-"
	}
	d := time.Duration(n * float64(time.Second))
	for _, unit := range []time.Duration{time.Second, time.Millisecond, time.Microsecond} {
		if d >= unit {
			return duration.Format(d.Round(unit / 10))
		}
	}
	return d.String()
}
