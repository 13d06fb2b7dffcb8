package history

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/transfer"
	"github.com/quern-io/quern/internal/wire/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// groupGrains is the number of grains that are imported between two reads of the log. A read takes up
	// to a second.
	groupGrains = 1000
	// concurrentImports is the number of grains that are imported at a time.
	concurrentImports = 16
	// announcedKeys is the number of keys in one line of the audit trail.
	announcedKeys = 100
)

// importAll imports grains that have passed the check. An error that concerns all grains ends the work. It
// is returned, and is the reason for refusing the remaining grains.
func (r *run) importAll(ctx context.Context, tasks []task) (fatal error) {
	r.announce(ctx, tasks)
	for first := 0; first < len(tasks); first += groupGrains {
		group := tasks[first:min(first+groupGrains, len(tasks))]
		if first > 0 && fatal == nil { // the version of a deleted grain need not show a purge
			fatal = r.refuseChanged(ctx, group)
		}
		fatal = r.importGroup(ctx, group, fatal)
	}
	return fatal
}

// announce names the grains in the audit trail, because the node may not live to log what becomes of them.
func (r *run) announce(ctx context.Context, tasks []task) {
	for some := range slices.Chunk(tasks, announcedKeys) {
		keys := make([]string, len(some))
		for i, t := range some {
			keys[i] = strconv.Quote(t.result.GetKey())
		}
		access.LogCommand(ctx, r.cfg.Logger, "put-back", callinfo.From(ctx).UserName(), "started",
			slog.String("kind", r.in.GetKind()), slog.Int("keys", len(tasks)), slog.String("refs", strings.Join(keys, ", ")),
			slog.Int64("to_ms", r.in.GetToMs()))
	}
}

// importGroup imports the grains of a group that have not been refused. Once there is an error that concerns all
// grains, such as the given one, it refuses the others, and returns that error.
func (r *run) importGroup(ctx context.Context, tasks []task, fatal error) error {
	importing, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if fatal != nil {
		stop(fatal)
	}
	var all sync.WaitGroup
	running := make(chan struct{}, concurrentImports)
	for i := range tasks {
		t := &tasks[i]
		if t.result.GetOutcome() != putBack {
			continue
		}
		running <- struct{}{}
		all.Go(func() {
			defer func() { <-running }()
			if err := context.Cause(importing); err != nil {
				t.end(refused, err)
				return
			}
			err := r.importOne(ctx, t)
			if errors.Is(err, failure.ReadOnly) || errors.Is(err, failure.Stopping) {
				stop(err)
			}
		})
	}
	all.Wait()
	return context.Cause(importing)
}

func (r *run) importOne(ctx context.Context, t *task) error {
	name, key := r.in.GetKind(), t.result.GetKey()
	replacement := transfer.Replacement{Target: r.cfg.Operator, Kind: name, Version: t.version, Timeout: grainTimeout}
	err := replacement.Write(ctx, func(yield func(*quernv1.KeyRecord) error) error { return r.past.Export(ctx, key, yield) })
	about := []slog.Attr{slog.String("kind", name), slog.String("key", key), slog.Time("to", time.UnixMilli(r.in.GetToMs()))}
	switch {
	case err == nil:
		r.cfg.Logger.LogAttrs(problem.Always(ctx), slog.LevelInfo, "put a grain back", about...)
	case failure.OutcomeOf(err) == failure.Unknown:
		r.cfg.Logger.LogAttrs(problem.Always(ctx), slog.LevelWarn, "a grain may have been put back", about...)
		t.end(unknown, err)
	default:
		t.end(refused, err)
	}
	return err
}
