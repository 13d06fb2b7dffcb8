package command

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/text/shell"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// blockTarget has the arguments that name a block.
type blockTarget struct {
	What string `arg:"" type:"name" help:"KIND for all handlers of one grain, or KIND/METHOD for one method or task."`
	Key  string `arg:"" optional:"" type:"name" help:"The grain's key. Without it, the method of all grains is meant."`
}

// split returns the kind and the method, which is empty if a whole grain is meant.
func (b blockTarget) split() (kind, method string, err error) {
	kind, method, cut := strings.Cut(b.What, "/")
	if kind == "" || (cut && method == "") || (method == "" && b.Key == "") {
		return "", "", cli.Usagef("give KIND KEY, KIND/METHOD, or KIND/METHOD KEY")
	}
	return kind, method, nil
}

// blockArguments returns the arguments that name a block.
func blockArguments(kind, key, method string) string {
	if method != "" {
		kind += "/" + method
	}
	if key == "" {
		return shell.Arguments(kind)
	}
	return shell.Arguments(kind, key)
}

type grainBlockCommand struct {
	remote
	blockTarget
}

// Run adds the block.
func (k *grainBlockCommand) Run(ctx context.Context, a *app) error {
	kind, method, err := k.split()
	if err != nil {
		return err
	}
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		if err := c.Block(ctx, &quernv1.MaintenanceServiceBlockRequest{Kind: kind, Key: k.Key, Method: method}); err != nil {
			return err
		}
		k.print(a, "blocked; to undo this, run quern grain unblock "+blockArguments(kind, k.Key, method), map[string]bool{"blocked": true})
		return nil
	})
}

type grainUnblockCommand struct {
	remote
	blockTarget
}

// Run removes the block. It fails if there was none, because another block may then still apply.
func (k *grainUnblockCommand) Run(ctx context.Context, a *app) error {
	kind, method, err := k.split()
	if err != nil {
		return err
	}
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		before, unlisted := c.ListBlocks(ctx) // a shard that cannot be read must not keep another one's grain blocked
		if err := c.Unblock(ctx, &quernv1.MaintenanceServiceUnblockRequest{Kind: kind, Key: k.Key, Method: method}); err != nil {
			return err
		}
		after, err := c.ListBlocks(ctx) // only the node knows all names of the kind
		if cmp.Or(unlisted, err) == nil && countBlocks(after, k.Key, method) >= countBlocks(before, k.Key, method) {
			return failure.New(failure.ConditionFailed, "there is no block %s; quern grain blocks lists them", blockArguments(kind, k.Key, method))
		}
		k.print(a, "unblocked; the waiting messages run within 30 s", map[string]bool{"blocked": false})
		return nil
	})
}

// countBlocks counts the blocks of any kind that have a key and a method.
func countBlocks(listed *quernv1.MaintenanceServiceListBlocksResponse, key, method string) (n int) {
	for _, b := range listed.GetBlocks() {
		if b.GetKey() == key && b.GetMethod() == method {
			n++
		}
	}
	return n
}

type grainBlocksCommand struct{ remote }

// Run lists the blocks.
func (k *grainBlocksCommand) Run(ctx context.Context, a *app) error {
	type block struct {
		Kind          string    `json:"kind"`
		Method        string    `json:"method,omitempty"`
		Key           string    `json:"key,omitempty"`
		Since         time.Time `json:"since"`
		MissingShards uint32    `json:"missing_shards,omitempty"`
	}
	return k.call(ctx, a, func(ctx context.Context, c connection) error {
		listed, err := c.ListBlocks(ctx)
		if err != nil {
			return err
		}
		all := []block{}
		var lines []string
		for _, b := range listed.GetBlocks() {
			one := block{b.GetKind(), b.GetMethod(), b.GetKey(), time.UnixMilli(b.GetSinceMs()).UTC(), b.GetMissingShards()}
			line := blockArguments(one.Kind, one.Key, one.Method) + "  since " + one.Since.Format(time.RFC3339)
			if one.MissingShards > 0 {
				line += fmt.Sprintf("  missing in %d shards; repeat the block or the unblock", one.MissingShards)
			}
			all = append(all, one)
			lines = append(lines, line)
		}
		k.print(a, cmp.Or(strings.Join(lines, "\n"), "nothing is blocked"), map[string][]block{"blocks": all})
		return nil
	})
}
