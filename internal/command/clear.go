package command

import (
	"context"
	"errors"
	"strconv"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// clearing holds the flags and logic of the commands that remove all keys with a prefix.
type clearing struct {
	remote
	DryRun bool   `help:"Count the keys without removing them."`
	Prefix string `arg:"" type:"name" help:"The prefix of the keys to remove."`
}

type (
	counterClearCommand struct{ clearing }
	mapClearCommand     struct{ clearing }
)

// Run removes counters.
func (k *counterClearCommand) Run(ctx context.Context, a *app) error {
	return k.clear(ctx, a, handles.KindCounter, func(key string) *handles.Operation {
		return operation(invoke.CounterReset, &quernv1.CounterServiceResetRequest{Key: key}, new(quernv1.CounterServiceResetResponse))
	})
}

// Run removes map entries.
func (k *mapClearCommand) Run(ctx context.Context, a *app) error {
	return k.clear(ctx, a, handles.KindMap, func(key string) *handles.Operation {
		return operation(invoke.MapDelete, &quernv1.MapServiceDeleteRequest{Key: key}, new(quernv1.MapServiceDeleteResponse))
	})
}

// clearBatchSize is the number of keys that are removed in one batch.
const clearBatchSize = 1000

// clear lists the keys with the prefix, removes those keys, and prints how many were removed. The
// removal is not atomic. If the command fails partway, running the command again removes the
// remaining keys.
func (k *clearing) clear(ctx context.Context, a *app, kind string, remove func(key string) *handles.Operation) error {
	if k.Prefix == "" { // an empty prefix would match every key
		return cli.Usagef("<prefix>: %w", errEmpty)
	}
	c, err := a.connectFor(ctx, k.Addr, &k.identity, k.Timeout, client.Options{Patience: k.Timeout})
	if err != nil {
		return err
	}
	defer c.Close()
	n, err := k.remove(ctx, a, c, kind, remove)
	switch {
	case err != nil && n > 0 && !k.DryRun:
		return failure.New(failure.OutcomeUnknown, "removed %d keys; run the same command again to resume: %s", n, oneLine(err.Error()))
	case err != nil:
		return err
	}
	k.print(a, n, struct {
		Prefix string `json:"prefix"`
		Keys   int    `json:"keys"`
		DryRun bool   `json:"dry_run"`
	}{k.Prefix, n, k.DryRun})
	return nil
}

// remove returns the number of keys that it removed, or that it found in a dry run. The number is
// valid even if there is an error.
func (k *clearing) remove(ctx context.Context, a *app, c connection, kind string, remove func(key string) *handles.Operation) (n int, err error) {
	shown, what := newProgress(a.stderr), "removed"
	defer shown.clear()
	if k.DryRun {
		what = "found"
	}
	var ops []*handles.Operation
	flush := func() (failed error) {
		if !k.DryRun && len(ops) > 0 {
			a.writes = true
			invoke.All(ctx, c, ops)
		}
		for _, op := range ops {
			if op.Err == nil {
				n++
			} else if failed == nil {
				failed = prefixed(strconv.Quote(op.Key), op.Err)
			}
		}
		ops = ops[:0]
		shown.amount(what, int64(n), 0, "keys")
		return failed
	}
	for one, err := range handles.Keys(ctx, clearingLister{c, !k.DryRun}, kind, handles.KeyOptions{Prefix: k.Prefix}) {
		if err != nil {
			return n, err
		}
		if ops = append(ops, remove(one.GetKey())); len(ops) == clearBatchSize {
			if err := flush(); err != nil {
				return n, err
			}
		}
	}
	err = flush()
	return n, err
}

// clearingLister tells the node whether the keys are listed in order to be removed, which the node then adds to
// its audit trail.
type clearingLister struct {
	handles.KeyLister

	removes bool
}

// ListKeys implements handles.KeyLister.
func (l clearingLister) ListKeys(ctx context.Context, in *quernv1.KeyServiceListRequest) (*quernv1.KeyServiceListResponse, error) {
	in.Clearing = l.removes
	page, err := l.KeyLister.ListKeys(ctx, in)
	if l.removes && errors.Is(err, failure.Denied) { // the user may still have the right to write each key that exists
		in.Clearing = false
		return l.KeyLister.ListKeys(ctx, in)
	}
	return page, err
}
