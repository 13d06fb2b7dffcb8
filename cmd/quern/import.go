package main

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
	"github.com/quern-io/quern/internal/keyfile"
)

type importCommand struct {
	transfer
	JSON      bool   `name:"json" help:"Print one line of JSON."`
	DryRun    bool   `help:"Count what would be written, and write nothing."`
	Overwrite bool   `help:"Replace keys that are there with another content."`
	Cut       bool   `help:"Take a file whose end is missing, as far as it goes."`
	Unknown   bool   `name:"allow-unknown-fields" help:"Take states with fields that the kind does not have, even if they look misspelt."`
	File      string `arg:"" optional:"" default:"-" local:"" help:"The file to read, which may be compressed with gzip; - is stdin."`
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

// open returns the file, which is read several times.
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
	defer f.Close() //nolint:errcheck // it was only read
	return spool(f, k.File)
}

func fileType(f *os.File) fs.FileMode {
	info, err := f.Stat()
	if err != nil {
		return fs.ModeIrregular
	}
	return info.Mode().Type()
}

// spool copies the contents of a pipe into a temporary file without a name.
func spool(pipe io.Reader, name string) (*os.File, error) {
	f, err := os.CreateTemp("", "quern-import-")
	if err != nil {
		return nil, fmt.Errorf("keeping what comes from %s: %w", name, err)
	}
	if err = os.Remove(f.Name()); err == nil {
		_, err = io.Copy(f, pipe)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("keeping what comes from %s in %s: %w; give the file by its name", name, os.TempDir(), err), f.Close())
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
