package command

import (
	"context"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/cli"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type grainPurgeCommand struct {
	remote
	Kind string `arg:"" type:"name" help:"The kind, such as Account."`
	Key  string `arg:"" type:"name" help:"The grain's key."`
}

// Run purges the grain.
func (k *grainPurgeCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		a.writes = true
		err := c.Purge(ctx, k.Kind, k.Key)
		if err == nil {
			k.print(a, "purged; run quern store compact to remove the data from the disks", map[string]string{"kind": k.Kind, "key": k.Key})
		}
		return err
	})
}

type storeCompactCommand struct {
	remote
	Grace  time.Duration `default:"30s" placeholder:"D" help:"How long clients get to fetch the replies that they have missed. Those replies are then erased."`
	Within time.Duration `default:"12h" placeholder:"D" help:"Give up after D."`
}

// longestSession is the lifetime of an idle session.
const longestSession = time.Hour

// Run compacts the store.
func (k *storeCompactCommand) Run(ctx context.Context, a *app) error {
	if k.Grace < 0 || k.Grace > longestSession || k.Within <= 0 {
		return cli.Usagef("--grace must be between 0 and %v, and --within must be greater than 0", longestSession)
	}
	return k.within(ctx, a, k.Within, client.Options{Unary: true}, func(ctx context.Context, c connection) error {
		out, err := c.CompactStore(ctx, &quernv1.MaintenanceServiceCompactRequest{GraceMs: uint32(k.Grace.Milliseconds())})
		if err != nil {
			return err
		}
		text := "removed the deleted data from the disks of " + strings.Join(out.GetNodes(), ", ")
		switch out.GetStore() {
		case "memory":
			text = "the memory store has no files"
		case "postgres":
			text += "\nPostgreSQL's files still have the data; see quern help erasure for the statement to run on each server"
		}
		k.print(a, text, map[string]any{"store": out.GetStore(), "nodes": out.GetNodes()})
		return nil
	})
}
