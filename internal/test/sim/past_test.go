package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/node/backups"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/storage/embedded/segments"
)

// This file restores a continuous backup to random times.

const (
	// restoredTimes is the number of times to which each phase is restored.
	restoredTimes = 3

	restoredTime path = "restore to a time"
	refusedTime  path = "time that cannot be restored"
	closedGap    path = "gap in the log"
	wentBack     path = "cluster that goes back to a time"
)

// past is what a run remembers about its continuous backup.
type past struct {
	// since is a time from which the log of the current store could be restored.
	since time.Time
	// If the cluster has gone back to an earlier time, former has the writes of the store that existed
	// until replaced.
	former   books
	replaced time.Time
	stores   atomic.Int32 // counts the restored stores

	mu     sync.Mutex
	copies []targetCopy // made during the faults of the current phase
}

// A targetCopy is what would be left if all disks were lost at some moment.
type targetCopy struct {
	files *vfs.MemFS
	// promised is the latest time that a node has reported as restorable by that moment, or zero.
	promised time.Time
}

// promise returns the latest time that any running node reports as restorable, or zero.
func (w *world) promise(ctx context.Context) (latest time.Time) {
	for _, m := range w.members() {
		p, asked := m.last(), time.Now()
		n := p.node.Load()
		if n == nil || p.dead.Load() {
			continue
		}
		status, _ := n.Status(ctx) // a node that fails promises nothing
		for _, s := range status.GetNodes() {
			if s.GetNode() != m.name || s.GetBackups() == nil {
				continue
			}
			// Until a node knows better, it counts the lag from its start.
			at := asked.Add(-time.Duration(s.GetBackups().GetLagSeconds() * float64(time.Second)))
			if at.After(p.ready.Add(timePrecision)) && at.After(latest) {
				latest = at
			}
		}
	}
	return latest
}

// awaitShipped waits until a node reports that everything up to now can be restored.
func (w *world) awaitShipped() bool {
	now := time.Now()
	return w.eventually("the log is shipped", func(ctx context.Context) error {
		if at := w.promise(ctx); at.Before(now) {
			return errors.New("no node reports that")
		}
		return nil
	})
}

// beginPast waits until the continuous backup of a new store works, if the plan has one.
func (w *world) beginPast() bool {
	if w.continuous == nil {
		return true
	}
	shipped := w.awaitShipped()
	w.past.since = time.Now()
	return shipped
}

func (s strike) copyTarget() bool {
	pass(s.lasts)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	promised := s.promise(ctx)
	files := s.targetFiles()
	s.past.mu.Lock()
	defer s.past.mu.Unlock()
	s.past.copies = append(s.past.copies, targetCopy{files, promised})
	return true
}

func (w *world) targetFiles() *vfs.MemFS {
	files, err := w.target.copy()
	if err != nil {
		w.violate("the target is not copied: %v", err)
	}
	return files
}

// periods returns the times that a dry run lists as restorable. There is at least one, except after a violation.
func (w *world) periods(files vfs.FS) []backups.Period {
	b, err := node.RestoreDataIn(context.Background(), files, backupDir, "", node.RestoreOptions{DryRun: true})
	if err != nil && !errors.Is(err, segments.ErrUnreachable) || b.History == nil || len(b.History.Periods) == 0 {
		w.violate("a dry run lists no time that can be restored: %v", err)
		return nil
	}
	for _, p := range b.History.Periods {
		w.log.Info("a period can be restored", "from", w.format(p.From), "to", w.format(p.To), "err", err)
	}
	return b.History.Periods
}

func within(periods []backups.Period, at time.Time) bool {
	return slices.ContainsFunc(periods, func(p backups.Period) bool { return !at.Before(p.From) && !at.After(p.To) })
}

// drawTime returns a restorable time at the edge of a write, or else the last restorable time.
func (l *load) drawTime(d dice, periods []backups.Period) time.Time {
	edges := slices.DeleteFunc(l.books().edges(), func(at time.Time) bool { return !within(periods, at) })
	if len(edges) == 0 {
		return periods[len(periods)-1].To
	}
	return oneOf(d, edges...)
}

// checkPast restores the target to its end and to random times, and each copy of it to its end.
func (l *load) checkPast() bool {
	w := l.world
	if w.continuous == nil {
		return true
	}
	stopped := time.Now()
	if !w.awaitShipped() {
		return false
	}
	d, files := newDice(w.seed, 6+l.workers), w.targetFiles()
	periods := w.periods(files)
	if w.failed() {
		return false
	}
	w.checkGaps(periods)
	w.countShippers(files)

	// The restored nodes wait for their reminders at the same time, since the cluster is costly even when idle.
	var restores sync.WaitGroup
	restores.Go(func() { l.checkRestore(targetCopy{files, stopped}, time.Time{}, true) })
	for range restoredTimes {
		at := l.drawTime(d, periods)
		restores.Go(func() { l.checkRestore(targetCopy{files: files}, at, true) })
	}
	if others := slices.DeleteFunc(l.books().edges(), func(at time.Time) bool { return within(periods, at) }); len(others) > 0 {
		at := oneOf(d, others...)
		restores.Go(func() { l.checkRestore(targetCopy{files: files}, at, false) })
	}
	for _, c := range w.past.copies {
		if periods := w.periods(c.files); periods != nil {
			restores.Go(func() { l.checkRestore(c, periods[len(periods)-1].To, true) })
		}
	}
	restores.Wait()
	w.past.copies = nil
	return !w.failed() && w.checkReplay(d, files)
}

// checkGaps checks that the log of the current store has a gap only if some node had to drop a part of it.
func (w *world) checkGaps(periods []backups.Period) {
	if len(periods) < 2 {
		return
	}
	before, last := periods[len(periods)-2], periods[len(periods)-1]
	if !last.From.After(w.past.since) || before.To.Before(w.past.replaced) {
		return
	}
	w.take(closedGap)
	if w.continuous.keepsLog {
		w.violate("the log has a gap from %s to %s, although the nodes have kept it", w.format(before.To), w.format(last.From))
	}
}

// checkRestore restores a copy of the target to a time, or to its end if the time is zero, and compares the
// result with the books. Unless the time is listed as restorable, the restore may also refuse it.
func (l *load) checkRestore(c targetCopy, at time.Time, listed bool) {
	w, ctx := l.world, context.Background()
	name := fmt.Sprint("restored", w.past.stores.Add(1))
	b, err := node.RestoreDataIn(ctx, c.files, backupDir, "/"+name, node.RestoreOptions{At: at})
	if !listed && errors.Is(err, segments.ErrUnreachable) {
		w.take(refusedTime)
		return
	}
	if err != nil {
		w.violate("%s fails: %v", name, err)
		return
	}
	w.take(restoredTime)
	from, to := b.History.At, at
	for _, warning := range b.History.Warnings {
		switch {
		case strings.Contains(warning, "the time in its name"):
			to = from
		case strings.Contains(warning, "cloned"):
			w.violate("%s takes replicas for clones: %s", name, warning)
		}
	}
	if at.IsZero() {
		to = time.Now()
	}
	if c.promised.After(from) {
		from = c.promised
	}
	what := fmt.Sprintf("%s (at %s, promised until %s)", name, w.format(b.History.At), w.format(from))
	w.log.Info("restored", "what", what, "from", b.Path, "replayed", b.History.Replayed, "left_out", b.History.LeftOut)

	cfg := node.Config{DataDir: "/" + name, MinFreeBytes: -1, Kinds: append(program(true), vaultKind(), purseKind(), stationKind(), springKind(), basinKind(), foremanKind(), workshopKind(), turnstileKind()), Logger: w.logger(name)}
	env := testnode.Simulated(node.Environment{FS: c.files, Mail: w.mail})
	n, err := node.OpenIn(ctx, cfg, env)
	// This node has only the kinds that the check reads. If one of them has no data yet, that looks like a rename.
	if errors.Is(err, node.ErrTypes) && strings.Contains(err.Error(), "is its new name") {
		cfg.AcceptTypes = true
		n, err = node.OpenIn(ctx, cfg, env)
	}
	if err != nil {
		w.violate("no node starts on %s: %v", what, err)
		return
	}
	all := l.books()
	if to.Before(w.past.replaced) {
		all = w.past.former
	}
	if w.eventually("the grains of "+name+" are resumed", n.ResumeGrains) {
		l.compare(what, n, all.between(from, to))
	}
	closing, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := n.Close(closing); err != nil {
		w.violate("the node on %s does not stop cleanly: %v", what, err)
	}
}

// goBack replaces the cluster's store with the one that it had at a random time, and lets the new store take
// the target over. For the argument, see restoreWithFollowers.
func (l *load) goBack(kept uint64) bool {
	w := l.world
	files := w.targetFiles()
	periods := w.periods(files)
	if w.failed() {
		return false
	}
	at := l.drawTime(newDice(w.seed, 7), periods)
	w.log.Info("the operator goes back", "to", w.format(at))
	w.operator.backup = &backup{files: files, at: at}
	w.past.former = l.books()
	l.setBooks(w.past.former.between(at, at))
	if !l.restoreWithFollowers(kept) {
		return false
	}
	w.past.replaced = time.Now()
	w.take(wentBack)
	takeOver := func(ctx context.Context) error {
		_, err := w.members()[0].running().Backup(ctx, backupDir)
		return err
	}
	return w.eventually("the restored store takes the target over", takeOver) && w.beginPast()
}
