package replicated

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// This file lets a replica vote without its state database; see "Damage" in doc.go.

// openLogOnly opens the log at the position of the anchor. An empty database in memory takes the place of
// the damaged one, whose files stay as they are. If the log is not whole either, it returns ErrCorrupt.
func (d *dirDisk) openLogOnly(damage error) (err error) {
	a, ok := readAnchor(d.o.fs, d.o.dir)
	if !ok || a.id != d.id {
		return damage
	}
	if d.applied, d.members, err = entryIDOf(a.position); err != nil {
		return errors.Join(damage, err)
	}
	d.logOnly, d.frozen = damage, d.applied.index
	d.rows = make([]payload.Row, d.id.shards)
	o := d.o.states(d.id, statesDir)
	o.FS, o.Dir = vfs.NewMem(), statesDir
	db := states.New(o)
	if err := db.Open(); err != nil {
		return errors.Join(damage, discard(db, err))
	}
	if err := d.start(db); err != nil {
		return errors.Join(damage, err)
	}
	return nil
}

// LogOnly implements disk.
func (d *dirDisk) LogOnly() error { return d.logOnly }

// moveAnchor takes the place of checkpoints, so that the log stays bounded. The damaged database can then no longer
// catch up, so moveAnchor waits until intact replicas have committed as much as the log always keeps. d.applying
// must be held.
func (d *dirDisk) moveAnchor() {
	d.log.mu.Lock()
	skipped := d.log.bytesAfter(d.frozen) - d.log.bytesAfter(d.applied.index)
	d.log.mu.Unlock()
	if skipped <= d.o.logs.keepBytes {
		return
	}
	d.frozen = d.applied.index
	if d.writeAnchor(d.db, position(d.applied, d.members)) {
		d.flushed.Store(d.applied.index)
		wake.Signal(d.trim)
	}
}
