package command

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/moment"
)

type restoreCommand struct {
	Data   string   `default:"./quern-data" env:"QUERN_DATA" placeholder:"DIR" local:"" help:"The data directory to create. It must be empty or not exist yet."`
	Store  string   `env:"QUERN_STORE" placeholder:"STORE" help:"URL of an empty PostgreSQL store (postgres://…) to restore the backup to, instead of a data directory. Without a backup, the command prepares a store that you have restored with psql: it checks the store, increases its epochs and pauses message delivery."`
	Server []string `sep:"none" placeholder:"NAME=URL" help:"Another empty PostgreSQL server that gets a share of the shards. The flag requires --store, and can be repeated."`
	At     string   `placeholder:"TIME" help:"The time to restore from a continuous backup, such as 14:02, '2026-01-31 14:02:30 UTC' or '10m ago' (default: the latest time)."`
	Follow bool     `help:"With --store, keep applying the continuous backup of a running cluster, and finish once that cluster is read-only."`
	DryRun bool     `help:"Verify the whole backup without restoring it, and print the times that can be restored."`
	Skip   bool     `name:"skip-damaged" help:"Restore the readable parts of a damaged backup, or of a stopped node's data directory, and report what is lost."`
	format
	Backup string `arg:"" optional:"" local:"or-bucket" help:"The backup to restore, as a path or an s3:// URL. If this is a directory of backups, the newest one is used, and its log if it has one. To recover a cluster from its last node, pass that node's data directory both here and as --data."`
}

// restored is the --json output of a restore.
type restored struct {
	Path   string     `json:"path,omitempty"`
	MadeAt *time.Time `json:"made_at,omitempty"`
	Bytes  int64      `json:"bytes,omitempty"`
	// Records is the number of records in a PostgreSQL store.
	Records int64 `json:"records,omitempty"`
	DryRun  bool  `json:"dry_run"`
	// Damage has the reports of --skip-damaged.
	Damage []string `json:"damage,omitempty"`
	*restoredLog
}

// restoredLog is the part of that output that describes the log; see quern.RestoreHistory.
type restoredLog struct {
	At         time.Time        `json:"at"`
	Replayed   int64            `json:"commits_replayed"`
	LeftOut    int64            `json:"commits_left_out"`
	Purges     int64            `json:"purges_repeated"`
	Incomplete bool             `json:"later_log_incomplete"`
	Periods    []restoredPeriod `json:"restorable,omitempty"`
	Warnings   []string         `json:"warnings,omitempty"`
}

type restoredPeriod struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// resumeHint is printed after every restore.
const resumeHint = "Grains are paused: run quern grain resume to deliver their messages and reminders."

// purgeHint is printed after a restore without a log.
const purgeHint = "Grains that were purged after the backup are back: purge them again."

// damageHint is printed after a data directory with damage has been read.
const damageHint = "The directory is damaged: keep the report above, and check the data that it names."

// Run restores a backup.
func (k *restoreCommand) Run(ctx context.Context, a *app, parsed *kong.Context) error {
	ctx, release := untilSignal(ctx)
	defer release()
	typed := func(flag string) bool {
		return slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == flag })
	}
	if k.postgres() && k.Backup != "" && typed("data") {
		if typed("store") {
			return cli.Usagef("--data: cannot be combined with a PostgreSQL store; restore the backup to one or the other")
		}
		k.Store = "" // the flag takes precedence over the environment
	}
	at, err := k.time()
	if err != nil {
		return err
	}
	others, err := k.others()
	switch {
	case err != nil:
		return err
	case !k.postgres() && !slices.Contains([]string{"", "embedded", "replicated", "memory"}, k.Store):
		return cli.Usagef("--store: must be a URL that starts with postgres://; to restore to a data directory, use only --data")
	case k.Backup == "" && k.postgres() && !k.DryRun && len(others) == 0 && k.At == "" && !k.Follow:
		return k.prepare(ctx, a)
	case k.Backup == "":
		return cli.Usagef("missing <backup>: pass a backup, or a directory of backups")
	}
	line := newProgress(a.stderr)
	defer line.clear()
	o := quern.RestoreOptions{At: at, DryRun: k.DryRun, Progress: restoreProgress(a, line)}
	if k.Follow {
		o.Follow = followProgress(a, line)
	}
	var damage []string
	if k.Skip {
		o.Damaged = func(err error) {
			line.clear()
			damage = append(damage, oneLine(err.Error()))
			fmt.Fprintln(a.stderr, "quern: skipped:", oneLine(err.Error()))
		}
	}
	var b quern.Backup
	to := k.Data
	if k.postgres() {
		to = k.Store
		b, err = quern.RestorePostgres(ctx, k.Backup, k.Store, others, o)
	} else {
		b, err = quern.RestoreData(ctx, k.Backup, k.Data, o)
	}
	line.clear()
	if !k.DryRun {
		a.audit(ctx, "restore", cmp.Or(b.Path, k.Backup), to, err)
	}
	if !k.JSON {
		printPeriods(a, b.History)
	}
	if err != nil {
		return interrupted(ctx, err)
	}
	k.report(a, b, damage)
	return nil
}

// reportEvery is the interval between two lines of progress if there is no terminal.
const reportEvery = 10 * time.Second

// restoreProgress returns the function that shows the progress of a restore. A restore often runs as a job whose
// log is all that an operator sees.
func restoreProgress(a *app, line *progress) func(what string, done, total int64) {
	reported := time.Now()
	return func(what string, done, total int64) {
		unit := "B"
		if strings.HasSuffix(what, " log") {
			unit = "segments"
		} else if what == "save" {
			unit = "shards"
		}
		line.amount(what, done, total, unit)
		if line.bar == nil && time.Since(reported) >= reportEvery && done < total {
			reported = time.Now()
			fmt.Fprintln(a.stderr, amountText(what, done, total, unit, time.Since(line.since)))
		}
	}
}

// caughtUp is the lag below which a following restore is ready for its end.
const caughtUp = 3 * time.Second

// followProgress returns the function that shows the lag of a following restore.
func followProgress(a *app, line *progress) func(reached time.Time, lag time.Duration) {
	var reported time.Time
	announced := false
	return func(reached time.Time, lag time.Duration) {
		announces := !announced && lag < caughtUp
		if !announces && time.Since(reported) < reportEvery {
			return
		}
		reported = time.Now()
		line.clear()
		fmt.Fprintf(a.stderr, "follow log: at %s, lag %v", moment.Format(reached), lag.Round(100*time.Millisecond))
		if age := time.Since(reached); lag == 0 && age >= caughtUp {
			fmt.Fprintf(a.stderr, "; the log has no commit from the last %v, so the cluster is idle or its continuous backup has stopped", age.Round(time.Second))
		}
		fmt.Fprintln(a.stderr)
		if announces {
			announced = true
			fmt.Fprintln(a.stderr, "The copy has caught up. To finish it, run quern cluster read-only on.")
		}
	}
}

// time returns the time in --at, or zero without that flag.
func (k *restoreCommand) time() (time.Time, error) {
	if k.At == "" {
		return time.Time{}, nil
	}
	at, err := moment.Parse(k.At, time.Now())
	if err != nil {
		return at, cli.Usagef("--at %q: %v", k.At, err)
	}
	return at, nil
}

// printPeriods prints the times that can be restored, if they are known.
func printPeriods(a *app, h *quern.RestoreHistory) {
	if h == nil {
		return
	}
	for _, p := range h.Periods {
		if p.From.Equal(p.To) {
			fmt.Fprintf(a.stdout, "can restore %s\n", moment.Format(p.From))
		} else {
			fmt.Fprintf(a.stdout, "can restore any time from %s to %s\n", moment.Format(p.From), moment.Format(p.To))
		}
	}
}

// report prints the result of a successful restore.
func (k *restoreCommand) report(a *app, b quern.Backup, damage []string) {
	made := b.MadeAt.Local().Format(time.DateTime)
	result := restored{Path: b.Path, MadeAt: &b.MadeAt, Bytes: b.Bytes, DryRun: k.DryRun, Damage: damage}
	at, commits := made, purgeHint+"\n"
	if h := b.History; h != nil {
		at = moment.Format(h.At)
		commits = fmt.Sprintf("Commits replayed: %d. Commits left out: %d. Purges to be repeated: %d.\n", h.Replayed, h.LeftOut, h.Purges)
		result.restoredLog = &restoredLog{At: h.At, Replayed: h.Replayed, LeftOut: h.LeftOut, Purges: h.Purges, Incomplete: h.Incomplete}
		for _, p := range h.Periods {
			result.Periods = append(result.Periods, restoredPeriod(p))
		}
		result.Warnings = h.Warnings
		for _, warning := range h.Warnings {
			fmt.Fprintln(a.stderr, "quern:", oneLine(warning))
		}
		if h.Incomplete {
			fmt.Fprintln(a.stderr, "quern: the later log has expired, has a gap or is damaged: more commits may be left out, and their purges are not repeated")
			fmt.Fprintln(a.stderr, "quern: warning: purged grains may be back. Before quern grain resume, run quern grain purge for each line "+
				`"purged a grain" that the nodes have logged since `+at+".")
		}
	}
	if b.Salvaged {
		commits = "No damage was found.\n"
		if len(damage) > 0 {
			commits = damageHint + "\n"
		}
	}
	if k.JSON && !k.DryRun && b.History == nil && !b.Replica && !b.Salvaged {
		fmt.Fprintln(a.stderr, "quern:", purgeHint)
	}
	if b.Replica {
		fmt.Fprintln(a.stderr, "quern: the last writes may be missing: this node may not have received them before the other nodes were lost")
	}
	switch {
	case k.JSON:
		a.printJSON(result)
	case k.DryRun && b.Salvaged:
		fmt.Fprintf(a.stdout, "%s has %s of readable records.\n%s", b.Path, size(b.Bytes), commits)
	case k.DryRun:
		fmt.Fprintf(a.stdout, "%s is intact: %s, created %s\n", b.Path, size(b.Bytes), made)
		if b.History != nil {
			fmt.Fprintf(a.stdout, "A restore would go to %s.\n%s", at, commits)
		}
	case k.postgres():
		fmt.Fprintf(a.stdout, "Restored the PostgreSQL store to its state at %s. In a cluster, run consul kv delete -recurse quern/CLUSTER/ with "+
			"your cluster's name before you start the nodes.\n%s%s\n", at, commits, resumeHint)
	case b.Replica:
		fmt.Fprintf(a.stdout, "%s now holds a new store. Stop all nodes, run consul kv delete -recurse quern/CLUSTER/ with your cluster's name, and start "+
			"this node. Then start the others with empty data directories.\n%s\n", k.Data, resumeHint)
	case b.Salvaged:
		fmt.Fprintf(a.stdout, "Saved %s of records from %s into %s.\n%s%s\n", size(b.Bytes), b.Path, k.Data, commits, resumeHint)
	default:
		fmt.Fprintf(a.stdout, "Restored %s to its state at %s. In a cluster, start this node first.\n%s%s\n", k.Data, at, commits, resumeHint)
	}
}

func (k *restoreCommand) postgres() bool {
	return strings.HasPrefix(k.Store, "postgres://") || strings.HasPrefix(k.Store, "postgresql://")
}

// others returns the URLs in --server by name. Its errors omit the URLs, which may contain passwords.
func (k *restoreCommand) others() (map[string]string, error) {
	urls := make(map[string]string)
	for _, server := range k.Server {
		name, url, found := strings.Cut(server, "=")
		switch _, twice := urls[name]; {
		case !k.postgres():
			return nil, cli.Usagef("--server: requires --store with the URL of the first PostgreSQL server")
		case !found || strings.ContainsAny(name, ":/@"):
			return nil, cli.Usagef("--server: must have the form NAME=URL, as in pg2=postgres://quern@pg2/quern")
		case twice:
			return nil, cli.Usagef("--server: two servers are named %s", name)
		}
		urls[name] = url
	}
	return urls, nil
}

// prepare checks a restored PostgreSQL store and prepares the store for use by nodes.
func (k *restoreCommand) prepare(ctx context.Context, a *app) error {
	n, err := quern.RestoredPostgres(ctx, k.Store)
	a.audit(ctx, "restore", k.Store, k.Store, err)
	if err != nil {
		return err
	}
	plain := fmt.Sprintf("The store is ready, and you can start its nodes. Records: %d.\n%s\n%s", n, purgeHint, resumeHint)
	k.print(a, plain, restored{Records: n})
	return nil
}
