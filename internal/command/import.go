package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/transfer"
	"github.com/quern-io/quern/internal/transfer/keyfile"
)

type importCommand struct {
	transferFlags
	format
	DryRun    bool   `help:"Count the keys that would be written, without writing them."`
	Overwrite bool   `help:"Replace existing keys that have different contents."`
	States    bool   `name:"states-only" help:"Import only states and collections, without pausing delivery. Each key keeps its present messages, reminders, tasks and stored results, and locks are left out. Requires the right to operate."`
	Repeats   bool   `name:"allow-repeats" help:"Import messages, reminders and tasks that come from the same store, although it may have run them since the export."`
	Cut       bool   `help:"Accept a truncated file, and import the keys that it contains."`
	Unknown   bool   `name:"allow-unknown-fields" help:"Import a state or an entry even if a field looks misspelled, is null although its type is not nullable, or is missing although it has a stored value. By default, such data is rejected."`
	Changed   bool   `name:"allow-changed" help:"Accept grains whose collections changed while they were exported, although their entries may not agree with each other or with the state."`
	Future    bool   `name:"allow-future-epoch" help:"Accept the export of a store that has run with its clock more than 100 days ahead. Requires the right to operate."`
	File      string `arg:"" optional:"" default:"-" local:"" help:"The file to read, or - for stdin. It may be compressed with gzip."`
}

// Help implements kong.HelpProvider.
func (k *importCommand) Help() string {
	return `The whole file is validated and compared with the existing keys before anything is written. Nothing is written if
the file is invalid, or if a key exists with different contents and --overwrite is not set. To resume an interrupted
import, run the same command again.

Before grains of your own kinds are imported, message delivery is paused. Run "quern grain resume" afterwards.

To put grains back to an earlier export of the same store, use --overwrite --states-only, which pauses nothing. Without
--states-only, such a file is refused if it has messages, reminders or tasks, because they could run a second time.
Either way, queues and runs repeat the jobs and steps that have ended since the export.`
}

// importRetryTimeout is how long an import waits for a shard that has no owner.
const importRetryTimeout = time.Minute

// Run validates the file and compares it with the existing keys, and then writes the keys.
func (k *importCommand) Run(ctx context.Context, a *app) error {
	in, err := k.open(a)
	if err != nil {
		return err
	}
	defer in.Close()
	c, err := k.connect(ctx, a, client.Options{Patience: importRetryTimeout})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, release := untilSignal(ctx)
	defer release()
	n, err := k.load(ctx, a, c, in)
	if err != nil {
		return err
	}
	k.print(a, importSummary(n), n)
	if n.Kept > 0 && !k.DryRun {
		return failure.New(failure.ConditionFailed, "%d keys, such as %s, changed during the import and were not replaced; use --overwrite to replace them", n.Kept, strings.Join(n.FirstKept, ", "))
	}
	return nil
}

// load runs the phases of the import, and shows their progress.
func (k *importCommand) load(ctx context.Context, a *app, c connection, in *os.File) (transfer.Counts, error) {
	shown := newProgress(a.stderr)
	defer shown.clear()
	warn := func(message string) {
		shown.clear()
		fmt.Fprintln(a.stderr, "quern:", oneLine(message))
	}
	i := transfer.Importer{
		Target:        c,
		File:          in,
		Filter:        transfer.Filter{Prefix: k.Prefix, Kinds: k.Kind},
		Overwrite:     transfer.Permission{Given: k.Overwrite, Name: "--overwrite"},
		Truncated:     transfer.Permission{Given: k.Cut, Name: "--cut"},
		UnknownFields: transfer.Permission{Given: k.Unknown, Name: "--allow-unknown-fields"},
		Changed:       transfer.Permission{Given: k.Changed, Name: "--allow-changed"},
		RepeatedWork:  transfer.Permission{Given: k.Repeats, Name: "--allow-repeats"},
		StatesOnly:    transfer.Permission{Given: k.States, Name: "--states-only"},
		FutureEpoch:   k.Future,
		Progress:      shown.amount,
		Warn:          warn,
		Paused: func() {
			warn("grains are paused: once the import has succeeded, run quern grain resume to deliver their messages and reminders")
		},
	}
	found, err := i.Compare(ctx)
	if found.Kept > 0 && !k.Overwrite && !k.DryRun {
		err = failure.New(failure.ConditionFailed, "%d of %d keys already exist with different contents, such as %s; use --overwrite to replace them",
			found.Kept, found.Total(), strings.Join(found.FirstKept, ", "))
	}
	if err != nil {
		return found, prefixed("nothing was written", err)
	}
	if k.DryRun {
		return found, nil
	}
	a.writes = true
	written, err := i.Write(ctx)
	if err != nil {
		err = prefixed(fmt.Sprintf("wrote %d of %d keys; run the same command again to resume", written.Total(), found.Total()), err)
	}
	return written, err
}

// importSummary describes the outcomes of an import in words.
func importSummary(n transfer.Counts) string {
	phrases := []string{fmt.Sprintf("%d added", n.Added)}
	inUse := "locks in use and left unchanged"
	if n.InUse == 1 {
		inUse = "lock in use and left unchanged"
	}
	for _, more := range []struct {
		n    int
		what string
	}{
		{n.Replaced, "replaced"}, {n.Same, "unchanged"}, {n.Kept, "with different contents"}, {n.InUse, inUse}, {n.Expired, "expired"},
	} {
		if more.n > 0 {
			phrases = append(phrases, fmt.Sprintf("%d %s", more.n, more.what))
		}
	}
	return strings.Join(phrases, ", ")
}

// prefixed prepends the given text to the message of err. The text describes how far the import
// got. An error from a node keeps its failure reason.
func prefixed(text string, err error) error {
	if f, ok := errors.AsType[*failure.Error](err); ok {
		said := *f
		if line, ok := errors.AsType[*keyfile.LineError](err); ok {
			text = fmt.Sprintf("%s: line %d", text, line.Line)
		}
		said.Message = text + ": " + f.Message
		return &said
	}
	return fmt.Errorf("%s: %w", text, err)
}

// open returns the input as a file that can be read several times.
func (k *importCommand) open(a *app) (*os.File, error) {
	if k.File == "-" {
		if f, ok := a.stdin.(*os.File); ok && fileType(f).IsRegular() {
			return f, nil
		}
		return spool(a.stdin, "stdin")
	}
	f, err := os.Open(k.File)
	if err != nil {
		return nil, fmt.Errorf("reading the keys: %w", err)
	}
	if fileType(f) != fs.ModeNamedPipe {
		return f, nil
	}
	defer f.Close()
	return spool(f, k.File)
}

func fileType(f *os.File) fs.FileMode {
	info, err := f.Stat()
	if err != nil {
		return fs.ModeIrregular
	}
	return info.Mode().Type()
}

// spool copies the contents of a pipe into an unlinked temporary file.
func spool(pipe io.Reader, name string) (*os.File, error) {
	f, err := os.CreateTemp("", "quern-import-")
	if err != nil {
		return nil, fmt.Errorf("buffering %s in a temporary file: %w", name, err)
	}
	if err = os.Remove(f.Name()); err == nil {
		_, err = io.Copy(f, pipe)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("buffering %s in %s: %w; pass the name of a regular file instead", name, os.TempDir(), err), f.Close())
	}
	return f, nil
}
