package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type backupCommand struct {
	remote
	Data string `placeholder:"DIR" local:"" help:"Back up this data directory directly. Its node must be stopped."`
	Dir  string `arg:"" optional:"" local:"or-bucket" help:"The destination. For a running node, the path is relative to the node's --backup-dir; if you omit it, the backup is written to --backup-dir. With --data, the destination can be any directory or s3://BUCKET/PREFIX."`
}

// madeBackup is the --json output of a backup.
type madeBackup struct {
	Path     string `json:"path"`
	Bytes    int64  `json:"bytes"`
	NewBytes int64  `json:"new_bytes"`
}

// Run creates a backup.
func (k *backupCommand) Run(ctx context.Context, a *app) error {
	ctx, release := untilSignal(ctx)
	defer release()
	line := newProgress(a.stderr)
	defer line.clear()
	var made madeBackup
	if k.Data != "" {
		if k.Dir == "" {
			return cli.Usagef("--data %s: a destination directory for the backup is required", k.Data)
		}
		b, err := quern.BackupData(ctx, k.Data, k.Dir, func(done, total int64) { line.amount("backup", done, total, "B") })
		line.clear()
		a.audit(ctx, "backup", k.Data, cmp.Or(b.Path, k.Dir), err)
		if err != nil {
			return interrupted(ctx, err)
		}
		made = madeBackup{b.Path, b.Bytes, b.NewBytes}
	} else if err := k.viaNode(ctx, a, &made, line); err != nil {
		return interrupted(ctx, err)
	}
	line.clear()
	plain := fmt.Sprintf("backed up to %s: %s, of which %s is new", made.Path, size(made.Bytes), size(made.NewBytes))
	k.print(a, plain, made)
	return nil
}

// viaNode asks a running node to create the backup, and polls until the backup is complete.
func (k *backupCommand) viaNode(ctx context.Context, a *app, made *madeBackup, line *progress) error {
	c, err := a.connectFor(ctx, k.Addr, &k.identity, k.Timeout, client.Options{Unary: true})
	if errors.Is(err, client.ErrUnreachable) {
		return fmt.Errorf("%w; to back up a stopped node, pass its data directory with --data", err)
	}
	if err != nil {
		return err
	}
	defer c.Close()
	in := &quernv1.MaintenanceServiceBackupRequest{Folder: k.Dir}
	for {
		call, cancel := context.WithTimeout(ctx, k.Timeout)
		out, err := c.Backup(call, in)
		cancel()
		if e, ok := errors.AsType[*failure.Error](err); ok && e.Reason == failure.UnknownMethod {
			return errors.New(e.Message) // the node is not set up for backups, and the user has named no method
		}
		if err != nil {
			return a.explain(err)
		}
		made.Path = out.GetPath()
		made.Bytes = int64(out.GetTotalBytes())
		made.NewBytes = int64(out.GetNewBytes())
		if out.GetDone() {
			return nil
		}
		line.amount("backup", int64(out.GetBytes()), int64(out.GetTotalBytes()), "B")
		in.Id = out.GetId()
	}
}

var errInterrupted = errors.New("interrupted; run the same command again to resume")

// interrupted returns errInterrupted if ctx was canceled, and err otherwise.
func interrupted(ctx context.Context, err error) error {
	if ctx.Err() == nil {
		return err
	}
	return errInterrupted
}

// size formats a number of bytes with a suitable unit.
func size(n int64) string {
	amount, unit := quantity(float64(n), float64(n), "B")
	return amount + " " + unit
}
