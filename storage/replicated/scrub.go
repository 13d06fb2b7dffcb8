package replicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/datadir"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/states"
)

// surveyEvery is the interval at which a damaged replica that still serves asks whether the others can replace it.
const surveyEvery = 2 * time.Second

// stopWhenReplaceable stops the replica for damage that only a check has met, once the others can serve without it.
// It returns when the group stops.
func (s *Store) stopWhenReplaceable(found <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	s.group.running.Go(func() {
		<-s.group.quit
		cancel()
	})
	for {
		select {
		case <-found:
		case <-ctx.Done():
			return
		}
		for damage := s.disk.KnownDamage(); damage != nil; damage = s.disk.KnownDamage() {
			if s.replaceable(ctx) {
				s.group.fail(damage)
			}
			if !wake.After(surveyEvery, ctx.Done()) {
				return
			}
		}
	}
}

// replaceable reports whether the group would go on serving if this damaged replica stopped.
func (s *Store) replaceable(ctx context.Context) bool {
	var others []uint64
	for _, m := range s.Members() {
		if m.ID != s.Member() {
			others = append(others, m.ID)
		}
	}
	_, intact := s.others.survey(ctx, others)
	// A damaged log cannot be opened again, so its vote would be lost. Other damaged replicas may lose theirs too.
	if errors.Is(s.disk.KnownDamage(), errLog) && s.needed(intact) {
		return false
	}
	_, ok := s.others.firstChecked(ctx, intact)
	return ok
}

// KnownDamage implements disk.
func (d *dirDisk) KnownDamage() error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return cmp.Or(d.logOnly, d.db.Damage())
}

// Verify reads the whole directory now. It returns ErrCorrupt for damage, which KnownDamage then returns
// too. Any other error means that the check is incomplete.
func (d *dirDisk) Verify(ctx context.Context) error {
	if d.logOnly != nil {
		return d.logOnly
	}
	return d.reader(ctx)(func(db *states.DB) error { return db.Verify(ctx) })
}

// parts returns what a start needs apart from the state database.
func (d *dirDisk) parts() []states.Part {
	return []states.Part{
		{Check: func(_ context.Context, fs vfs.FS) error {
			return d.log.check(fs, func(f logFile) bool { return !f.skipped })
		}},
		{Check: func(_ context.Context, fs vfs.FS) error { return datadir.Verify(fs, d.o.dir) }},
	}
}

// OldFiles implements states.OldLog for the log files that the start has skipped.
func (d *dirDisk) OldFiles() (numbers []uint64) {
	for _, f := range d.log.currentFiles() {
		if f.skipped {
			numbers = append(numbers, f.Number)
		}
	}
	return numbers
}

// CheckOldFile implements states.OldLog.
func (d *dirDisk) CheckOldFile(fs vfs.FS, number uint64) error {
	return d.log.check(fs, func(f logFile) bool { return f.Number == number })
}

// check reads the selected files. If one that the start has skipped is corrupt, check drops the log up to there,
// like openLog.
func (l *entryLog) check(fs vfs.FS, selected func(logFile) bool) error {
	for _, f := range l.currentFiles() {
		if !selected(f) {
			continue
		}
		err := journal.Verify(fs, f.File, f.next)
		same := func(now logFile) bool { return now.File == f.File }
		if err == nil || !slices.ContainsFunc(l.currentFiles(), same) { // a dropped file is deleted or reused
			continue
		}
		if !f.skipped || !errors.Is(err, ErrCorrupt) {
			return fmt.Errorf("%w: %w", errLog, err)
		}
		l.reportDropped(err)
		l.mu.Lock()
		first := l.cutFiles(1 + slices.IndexFunc(l.files, func(now *logFile) bool { return same(*now) }))
		l.mu.Unlock()
		l.directory.Drop(first)
	}
	return nil
}

func (l *entryLog) currentFiles() []logFile {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]logFile, len(l.files))
	for i, f := range l.files {
		all[i] = *f
	}
	return all
}
