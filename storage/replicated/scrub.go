package replicated

import (
	"context"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/datadir"
	"github.com/quern-io/quern/storage/internal/journal"
	"github.com/quern-io/quern/storage/internal/states"
)

// Verify reads the whole directory now. It returns ErrCorrupt for damage, which it also reports like that of a
// read. Any other error means that the check is incomplete.
func (d *dirDisk) Verify(ctx context.Context) error {
	if d.logOnly != nil {
		return d.logOnly
	}
	return d.reader(ctx)(func(db *states.DB) error { return db.Verify(ctx) })
}

// parts returns what a start needs apart from the state database.
func (d *dirDisk) parts() []states.Part {
	return []states.Part{
		{Check: d.checkLog},
		{Check: func(_ context.Context, fs vfs.FS) error { return datadir.Verify(fs, d.o.dir) }},
	}
}

func (d *dirDisk) checkLog(_ context.Context, fs vfs.FS) error {
	for _, f := range d.log.currentFiles() {
		err := journal.Verify(fs, f.File, f.next)
		same := func(now logFile) bool { return now.File == f.File }
		if err != nil && slices.ContainsFunc(d.log.currentFiles(), same) { // a dropped file is deleted or reused
			return err
		}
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
