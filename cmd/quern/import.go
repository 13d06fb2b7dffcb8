package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/keyfile"
)

type importCommand struct {
	transfer
	JSON      bool   `name:"json" help:"Print one line of JSON."`
	DryRun    bool   `help:"Count what would be written, and write nothing."`
	Overwrite bool   `help:"Replace keys that are there with another content."`
	Cut       bool   `help:"Take a file whose end is missing, as far as it goes."`
	File      string `arg:"" optional:"" default:"-" local:"" help:"The file to read, perhaps compressed by gzip; - is stdin."`
}

// Help implements kong.HelpProvider.
func (k *importCommand) Help() string {
	return `All of the file is read and compared with what is there before anything is written. If it has a mistake, or keys that
are there with another content, nothing is written; --overwrite replaces those. If the command is ended half way, the
same command goes on. Grains of your own kinds are paused first, and their messages wait for "quern grain resume".`
}

// importPatience is for how long a shard may have no owner.
const importPatience = time.Minute

// Run reads the file twice: it is compared first, and then written.
func (k *importCommand) Run(ctx context.Context, a *app) error {
	in, err := k.open(a)
	if err != nil {
		return err
	}
	defer in.Close() //nolint:errcheck // was only read
	c, err := k.connect(ctx, a, client.Options{Patience: importPatience})
	if err != nil {
		return err
	}
	defer c.Close() //nolint:errcheck // the answers are there
	ctx, release := untilAsked(ctx)
	defer release()
	i := &importer{importCommand: k, connection: c, app: a, in: in, shown: newProgress(a.stderr)}
	defer i.shown.clear()
	if err := i.compare(ctx); err != nil {
		return prefixed("nothing was written", err)
	}
	if k.DryRun {
		return i.print(&i.found)
	}
	if _, err := in.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("reading the file again: %w", err)
	}
	if err := i.write(ctx); err != nil {
		return prefixed(fmt.Sprintf("%d of %d keys are written, and the same command goes on", i.written.total(), i.found.total()), err)
	}
	return i.print(&i.written)
}

// prefixed says what has been done when an error came, also where a node has told that.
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

// open returns the file from its beginning. What comes from a pipe is put into a file without a
// name first, since it is read twice.
func (k *importCommand) open(a *app) (*os.File, error) {
	if k.File != "-" {
		f, err := os.Open(k.File)
		if err != nil {
			return nil, fmt.Errorf("reading the keys: %w", err)
		}
		return f, nil
	}
	if f, ok := a.stdin.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return f, nil
		}
	}
	f, err := os.CreateTemp("", "quern-import-")
	if err != nil {
		return nil, fmt.Errorf("keeping what comes from stdin: %w", err)
	}
	err = os.Remove(f.Name())
	if err == nil {
		_, err = io.Copy(f, a.stdin)
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("keeping what comes from stdin in %s: %w; give the file by its name", os.TempDir(), err), f.Close())
	}
	return f, nil
}

// print prints how many keys there were, and fails where some were not taken that should have
// been.
func (i *importer) print(n *imported) error {
	i.shown.clear()
	if i.JSON {
		i.app.printJSON(n)
	} else {
		fmt.Fprintln(i.app.stdout, n)
	}
	if n.Kept > 0 && !i.DryRun {
		return failure.New(failure.ConditionFailed, "%d keys have got another content meanwhile, such as %s, and keep it; --overwrite replaces it", n.Kept, strings.Join(i.differ, ", "))
	}
	return nil
}
