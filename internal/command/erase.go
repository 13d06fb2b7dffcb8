package command

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/paging"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type grainPurgeCommand struct {
	remote
	Kind string `arg:"" type:"name" help:"The kind, such as Account."`
	Key  string `arg:"" type:"name" help:"The grain's key."`
}

// Run purges the grain. Every key has a grain, so a mistyped key is no error, but the output shows it.
func (k *grainPurgeCommand) Run(ctx context.Context, a *app) error {
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		found, unknown := k.isStored(ctx, c)
		a.writes = true
		if err := c.Purge(ctx, k.Kind, k.Key); err != nil {
			return err
		}
		text := "purged; run quern store compact to remove the data from the disks"
		result := map[string]any{"kind": k.Kind, "key": k.Key}
		if unknown != nil {
			fmt.Fprintf(a.stderr, "quern: cannot tell whether anything was stored for this key, so check its spelling: %s\n", oneLine(unknown.Error()))
			k.print(a, text, result)
			return nil
		}
		if !found {
			text = "nothing is stored for " + printable(k.Kind+"/"+k.Key) + "; check the spelling of the key"
		}
		result["found"] = found
		k.print(a, text, result)
		return nil
	})
}

// isStored reports whether the grain has any record. Unlike a list, an export also finds a deleted grain that
// has left stored replies.
func (k *grainPurgeCommand) isStored(ctx context.Context, c connection) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, k.Timeout/2) // leaves time for the purge
	defer cancel()
	read := func(ctx context.Context, after string) ([]*quernv1.KeyRecord, string, error) {
		in := &quernv1.TransferServiceExportRequest{Kind: k.Kind, Prefix: k.Key, After: after, Limit: 1, Parts: true, KeysOnly: true}
		page, err := c.ExportKeys(ctx, in)
		return page.GetKeys(), page.GetNext(), err
	}
	for keys, err := range paging.Pages(ctx, read) {
		if err != nil {
			return false, err
		}
		if len(keys) > 0 {
			return keys[0].GetKey() == k.Key, nil
		}
	}
	return false, nil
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
