package backups

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/actors/stored"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/text/moment"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded/segments"
	"github.com/quern-io/quern/storage/postgres"
)

// followPoll is the time between two listings of the log.
const followPoll = 200 * time.Millisecond

var errNoLog = fmt.Errorf("%w: --follow needs the directory of all backups, and a backup that was written with --backup-continuous", ErrConfig)

// checkFollow refuses the options that contradict Follow. servers is the number of PostgreSQL servers to restore to.
func (o RestoreOptions) checkFollow(servers int) error {
	switch {
	case o.Follow == nil:
		return nil
	case servers == 0:
		return fmt.Errorf("%w: --follow needs --store with the URL of a PostgreSQL server", ErrConfig)
	case servers > 1:
		return fmt.Errorf("%w: --follow fills only one server: add the others afterwards with quern store add", ErrConfig)
	case o.DryRun || o.Damaged != nil || !o.At.IsZero():
		return fmt.Errorf("%w: --follow cannot be combined with --dry-run, --skip-damaged or --at", ErrConfig)
	default:
		return nil
	}
}

// checkWritable refuses to follow a log that already ends in a read-only state. Nothing would tell that state from
// an earlier one, after which the continuous backup has stopped and the original has accepted more writes.
func checkWritable(ctx context.Context, restored storage.Store) error {
	since, err := stored.ReadOnlySince(ctx, restored)
	if err != nil || since.IsZero() {
		return err
	}
	return fmt.Errorf("%w: the log ends with a store that is read-only since %s, so it may lack later writes: "+
		"run quern backup and restore that without --follow, or make the cluster writable with --backup-continuous and begin again",
		ErrConfig, moment.Format(since))
}

// follow copies a running store from its continuous backup; see node.RestoreOptions.Follow.
func (r *restorer) follow(ctx context.Context, from string, to *postgres.Restorer) (Info, error) {
	b, err := r.fromBackups(ctx, from)
	if err != nil {
		return b, err
	}
	if err := r.load(ctx, b, to.Begin); err != nil {
		return b, err
	}
	return b, to.Finish(ctx, r.complete)
}

// complete adds the rest of the log to a copy, and prepares the copy for its nodes.
func (r *restorer) complete(ctx context.Context, to storage.Store) error {
	f := follower{read: r.plan.Tail().Read, store: to, history: r.history, report: r.Follow}
	if err := f.run(ctx); err != nil {
		return err
	}
	return revive(ctx, to)
}

// follower applies the log of a running store to a copy of it.
type follower struct {
	read    func(context.Context, func(segments.Commit) error) (atEnd bool, _ error)
	store   storage.Store
	history *History
	report  func(reached time.Time, lag time.Duration)
}

// run returns once the original is read-only. The log must end in that state for longer than commits take to arrive
// there, because the original may already be writable again.
func (f *follower) run(ctx context.Context) error {
	replayer, err := segments.NewReplayer(ctx, f.store)
	if err != nil {
		return err
	}
	if err := replayer.Claim(ctx); err != nil {
		return err
	}
	var since, noticed time.Time
	for {
		listed := time.Now()
		atEnd, err := f.catchUp(ctx, replayer)
		if err != nil {
			return err
		}
		latest, err := stored.ReadOnlySince(ctx, f.store)
		if err != nil {
			return err
		}
		if !atEnd || !latest.Equal(since) {
			since, noticed = latest, time.Now()
		}
		if !since.IsZero() && listed.Sub(noticed) >= usualLag {
			return nil
		}
		if !wake.After(followPoll, ctx.Done()) {
			return ctx.Err()
		}
	}
}

// catchUp applies what has been shipped since its last call; see segments.Tail.Read.
func (f *follower) catchUp(ctx context.Context, replayer *segments.Replayer) (atEnd bool, err error) {
	h := f.history
	before := h.Replayed
	atEnd, err = f.read(ctx, func(c segments.Commit) error {
		h.Replayed++
		if c.Time.After(h.At) {
			h.At = c.Time
			f.report(h.At, max(0, time.Since(h.At)))
		}
		return replayer.Add(ctx, c)
	})
	switch {
	case err != nil:
		return false, err
	case h.Replayed > before:
		return atEnd, replayer.Flush(ctx)
	case atEnd:
		f.report(h.At, 0)
	}
	return atEnd, nil
}
