package command

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/moment"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// logReader holds the flags of the commands that have a node read its continuous backup.
type logReader struct {
	remote
	Within time.Duration `default:"1h" placeholder:"D" help:"Give up after D."`
}

// read is like remote.call, but gives the node time to read its log.
func (r *logReader) read(ctx context.Context, a *app, f func(context.Context, connection) error) error {
	if r.Within <= 0 {
		return cli.Usagef("--within %v: must be greater than 0", r.Within)
	}
	c, err := a.connectFor(ctx, r.Addr, &r.identity, r.Timeout, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, release := untilSignal(ctx)
	defer release()
	ctx, cancel := context.WithTimeout(ctx, r.Within)
	defer cancel()
	return f(ctx, c)
}

// parseTime returns the time in a flag in Unix milliseconds, or 0 if the flag is empty.
func parseTime(flag, text string, now time.Time) (int64, error) {
	if text == "" {
		return 0, nil
	}
	at, err := moment.Parse(text, now)
	if err != nil {
		return 0, cli.Usagef("%s %q: %v", flag, text, err)
	}
	return max(at.UnixMilli(), 1), nil
}

// parsePeriod returns the times in a flag for the start of a period, and in --until.
func parsePeriod(flag, fromText, untilText string) (from, until int64, err error) {
	now := time.Now()
	if from, err = parseTime(flag, fromText, now); err != nil {
		return 0, 0, err
	}
	if until, err = parseTime("--until", untilText, now); err != nil {
		return 0, 0, err
	}
	if until != 0 && until < from {
		return 0, 0, cli.Usagef("--until %q: is before %s %q", untilText, flag, fromText)
	}
	return from, until, nil
}

func formatMs(ms int64) string { return moment.Format(time.UnixMilli(ms)) }

type grainHistoryCommand struct {
	logReader
	Kind  string `arg:"" type:"name" help:"The kind, such as Account, counter or map."`
	Key   string `arg:"" type:"name" help:"The grain's key."`
	Since string `placeholder:"TIME" help:"The start of the period, such as 14:02, '2026-01-31 14:02:30 UTC' or '2 days ago' (default: an hour before its end)."`
	Until string `placeholder:"TIME" help:"The end of the period (default: now)."`
	Limit int    `default:"100" placeholder:"N" help:"Print the last N states of the period, at most 10000."`
}

// maxStates is the limit of HistoryServiceListRequest.
const maxStates = 10_000

// Help implements kong.HelpProvider.
func (k *grainHistoryCommand) Help() string {
	return `The node needs continuous backup. The first line has the state at the start of the period, and each further line has
a state that a commit has stored. Pass the time of a line to "quern grain put-back --to" to get that state back.`
}

// pastState is the --json output for one state.
type pastState struct {
	At          time.Time         `json:"at"`
	Initial     bool              `json:"initial,omitempty"`
	State       json.RawMessage   `json:"state"`
	Version     uint32            `json:"version,omitempty"`
	Collections []shownCollection `json:"collections,omitempty"`
}

// Run prints the states, one per line. It fails if a gap hides a part of the period that the user has named.
func (k *grainHistoryCommand) Run(ctx context.Context, a *app) error {
	since, until, err := parsePeriod("--since", k.Since, k.Until)
	if err != nil {
		return err
	}
	if k.Limit < 1 || k.Limit > maxStates {
		return cli.Usagef("--limit %d: must be between 1 and %d", k.Limit, maxStates)
	}
	in := &quernv1.HistoryServiceListRequest{Kind: k.Kind, Key: k.Key, SinceMs: since, UntilMs: until, Limit: uint32(k.Limit)}
	return k.read(ctx, a, func(ctx context.Context, c connection) error {
		out, err := c.ListHistory(ctx, in)
		if err != nil {
			return err
		}
		k.printStates(a, out.GetStates())
		if at := out.GetPurgedAtMs(); at != 0 {
			fmt.Fprintf(a.stderr, "quern: the grain was purged at %s, so its earlier states are not shown\n", formatMs(at))
		}
		if n := out.GetOmitted(); n > 0 {
			fmt.Fprintf(a.stderr, "quern: earlier states not shown: %d; use --limit, or --until %s\n", n, formatMs(out.GetStates()[0].GetAtMs()))
		}
		begins := "the history begins at " + formatMs(out.GetSinceMs())
		switch {
		case out.GetGap() != "" && since != 0:
			return failure.New(failure.ConditionFailed, "%s, because %s", begins, out.GetGap())
		case out.GetGap() != "":
			fmt.Fprintf(a.stderr, "quern: %s, because %s\n", begins, oneLine(out.GetGap()))
		case since != 0 && out.GetSinceMs() > since:
			fmt.Fprintf(a.stderr, "quern: %s, with the oldest backup\n", begins)
		}
		return nil
	})
}

func (k *grainHistoryCommand) printStates(a *app, states []*quernv1.PastState) {
	// Versions are noted only if the type has been upgraded.
	versioned := false
	for _, s := range states {
		versioned = versioned || s.GetVersion() > 1
	}
	for _, s := range states {
		collections := collectionsOf(&quernv1.ListedKey{Collections: s.GetCollections()})
		if k.JSON {
			a.printJSON(pastState{time.UnixMilli(s.GetAtMs()).UTC(), s.GetInitial(), orNull(s.GetState()), s.GetVersion(), collections})
			continue
		}
		line := formatMs(s.GetAtMs()) + "  " + orNone(s.GetState())
		if collections != nil {
			line += "  " + a.out.cell(collectionSizes(collections))
		}
		if versioned && s.GetVersion() != 0 {
			line += fmt.Sprintf("  (version %d)", s.GetVersion())
		}
		if s.GetInitial() {
			line += "  (at the start)"
		}
		fmt.Fprintln(a.stdout, line)
	}
}

// orNone returns a JSON text, which is empty if there is no value, for people to read.
func orNone(text string) string {
	if text == "" {
		return "(none)"
	}
	return text
}

// orNull is like orNone for JSON output.
func orNull(text string) json.RawMessage {
	if text == "" {
		return json.RawMessage("null")
	}
	return json.RawMessage(text)
}
