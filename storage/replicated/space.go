package replicated

import (
	"fmt"
	"log/slog"
	"math"

	"github.com/quern-io/quern/storage/internal/files"
)

// This file decides how much of the disk the log and the snapshots may take.

// spareTails is the number of tails by which the log can grow between two checkpoints.
const spareTails = 4

// margin returns the free space beyond the reserve below which the disk is tight. The next checkpoint and a
// compaction may need that space.
func (d *dirDisk) margin() float64 {
	compaction := min(int64(d.space.Reserve()), files.DefaultReserve(d.o.fs, d.o.dir)) / 2
	return float64(spareTails*d.o.tailBytes + compaction)
}

// A retention limits the size of the log, in bytes.
type retention struct {
	// always is kept for any replica that may lag behind.
	always int64
	// forLaggard takes the place of always for the entries that a replica is known to lack.
	forLaggard int64
	// The entries that a replica needs after a snapshot, or that the reader of the log needs, are kept as
	// long as they do not exceed these sizes.
	forReplica, forReader int64
}

// readerFactor is the limit for the reader of the log, in multiples of logOptions.keepBytes.
const readerFactor = 4

// trimLog deletes the part of the log that nobody needs, or for which the disk has no room.
func (d *dirDisk) trimLog() {
	keep := d.o.logs.keepBytes
	room := d.space.Room()
	r := retention{always: keep, forLaggard: d.laggardBytes(room), forReplica: math.MaxInt64, forReader: readerFactor * keep}
	full := d.space.Check(0, files.ForCommits) != nil
	switch {
	case full:
		r = retention{}
	case room < d.margin():
		r = retention{always: keep}
	case math.IsNaN(room):
		r.forReplica = r.forReader
	}
	flushed := d.flushed.Load()
	if flushed == 0 { // the reader may not have said yet what it needs
		flushed, r.always = d.openedAt, max(r.always, r.forReader)
	}
	before := d.log.firstIndex()
	d.log.drop(flushed, r)
	if full {
		d.log.directory.DropSpare()
	}
	if held := d.log.held.Load(); held > 0 && before <= held+1 && held+1 < d.log.firstIndex() {
		d.o.log.Warn("no room for the log that another replica needs to catch up", slog.String("dir", d.o.dir))
	}
}

// laggardBytes returns retention.forLaggard. Beyond half of the data, a snapshot costs less than the log. The
// replica may never return, so the log also leaves as much room as it takes.
func (d *dirDisk) laggardBytes(room float64) int64 {
	if d.o.logs.fixed {
		return 0
	}
	fits := readerFactor * d.o.logs.keepBytes
	if !math.IsNaN(room) {
		fits = int64(min(room, math.MaxInt64/2))/2 + d.log.bytes()/2
	}
	if d.flushed.Load() == 0 { // the data has not been measured, but neither has the log grown much
		return fits
	}
	return min(fits, d.dataBytes.Load()/2)
}

// Fit implements disk.
func (d *dirDisk) Fit(size int64) error {
	if !d.arriving.TryLock() {
		return nil
	}
	defer d.arriving.Unlock()
	d.space.DropBallast()
	usage, err := d.o.fs.GetDiskUsage(d.o.dir)
	if err != nil {
		return nil // only a try can tell
	}
	db := d.acquire()
	defer db.Release()
	own := db.TableBytes()
	if size == 0 {
		size = own
	}
	free, reserve := int64(min(usage.AvailBytes, math.MaxInt64/2)), int64(d.space.Reserve())
	// Pebble rewrites some tables while it builds the database, which may use half of the reserve.
	if size+size/8 <= free-reserve/2 {
		return nil
	}
	why := errNoRoom
	if d.Applied() > 0 && size <= free-reserve+own+d.log.bytes() {
		why = ErrCrowded
	}
	return fmt.Errorf("%w: it takes about %d bytes, and %s has %d bytes free, %d of them reserved", why, size, d.o.dir, free, reserve)
}
