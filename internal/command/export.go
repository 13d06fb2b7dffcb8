package command

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/internal/transfer"
)

// transferFlags holds the flags that export and import share.
type transferFlags struct {
	Addr    string        `default:"127.0.0.1:7411" env:"QUERN_ADDR" placeholder:"HOST:PORT" help:"Address of the node to call, or a comma-separated list of addresses. If a node is unreachable, the next one is tried."`
	Timeout time.Duration `default:"10s" placeholder:"D" help:"Timeout for connecting."`
	Prefix  string        `type:"name" placeholder:"P" help:"Include only keys with the prefix P."`
	Kind    []string      `placeholder:"KIND" help:"Include only keys of this kind, such as counter or Account. May be repeated."`
	identity
}

func (t *transferFlags) connect(ctx context.Context, a *app, o client.Options) (connection, error) {
	ctx, cancel := context.WithTimeout(ctx, t.Timeout)
	defer cancel()
	return a.connect(ctx, "--addr", t.Addr, &t.identity, o)
}

type exportCommand struct {
	transferFlags
	File string `arg:"" optional:"" default:"-" local:"" help:"The file to write, or - for stdout. If its name ends in .gz, it is compressed."`
}

// Help implements kong.HelpProvider.
func (k *exportCommand) Help() string {
	return `Writes one line of JSON for each key, with its state and all related records. A grain with large collections takes
several lines. All keys are as they were at one moment, while calls continue. Only a cluster on the memory store must be
read-only for that. "quern import" reads the output.`
}

// exportTries is how many times an export to a file begins, if it keeps losing its snapshot.
const exportTries = 3

// Run writes the export. A file appears under its final name only when the export is complete.
func (k *exportCommand) Run(ctx context.Context, a *app) error {
	c, err := k.connect(ctx, a, client.Options{Unary: true})
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, release := untilSignal(ctx)
	defer release()
	if k.File == "-" {
		_, err = k.write(ctx, a, c, a.stdout)
		return err
	}
	var n int
	var failed error
	for range exportTries {
		err = atomicfile.Local{Path: k.File, Perm: 0o600}.Write(func(to *os.File) error {
			n, failed = k.writeFile(ctx, a, c, to)
			return failed
		})
		if !errors.Is(failed, transfer.ErrInterrupted) {
			break
		}
	}
	if failed != nil {
		return failed
	}
	if err != nil {
		return fmt.Errorf("writing the export: %w", err)
	}
	what := "keys"
	if n == 1 {
		what = "key"
	}
	fmt.Fprintln(a.stdout, n, what)
	return nil
}

func (k *exportCommand) writeFile(ctx context.Context, a *app, c connection, to *os.File) (n int, err error) {
	if !strings.HasSuffix(k.File, ".gz") {
		return k.write(ctx, a, c, to)
	}
	packed, _ := gzip.NewWriterLevel(to, gzip.BestSpeed) // the level is valid
	n, err = k.write(ctx, a, c, packed)
	return n, errors.Join(err, packed.Close())
}

// write writes the whole export and returns the number of keys.
func (k *exportCommand) write(ctx context.Context, a *app, c connection, to io.Writer) (keys int, err error) {
	shown := newProgress(a.stderr)
	var report transfer.Progress
	if shown.bar != nil {
		report = shown.amount
	}
	defer shown.clear()
	return transfer.Export(ctx, c, to, transfer.Filter{Prefix: k.Prefix, Kinds: k.Kind}, report)
}
