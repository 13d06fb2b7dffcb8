package states

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
)

// Part is a part of a store's directory other than the tables.
type Part struct {
	// Check reads the part through fs. A file that is missing or unreadable counts as damage, like files.ErrCorrupt.
	Check func(ctx context.Context, fs vfs.FS) error
	// Repair, if not nil, writes the part again from memory.
	Repair func(ctx context.Context) error
}

// OldLog is a series of files that may grow with the data, so that the scrub must be able to stop between them.
// A damaged file of the series is reported like a damaged Part.
type OldLog interface {
	// OldFiles returns the numbers of the files in ascending order.
	OldFiles() []uint64
	// CheckOldFile is like Part.Check for one file. It returns nil if the file has left the series.
	CheckOldFile(fs vfs.FS, number uint64) error
}

// oldLogBase is added to the numbers of the OldLog's files, which puts them above those of all tables.
const oldLogBase = 1 << 62

// damagedRetry is the delay after a compaction has met damage.
const damagedRetry = 10 * time.Second

// allParts takes the place of a table's number for damage in any Part. No table has this number.
const allParts = 0

// Verify checks everything in the store's directory now, at full speed, and repairs what memory still has. For
// damage that remains, it signals Options.Found and returns files.ErrCorrupt. Any other error means that the
// check is incomplete. The caller must have acquired the DB.
func (d *DB) Verify(ctx context.Context) error {
	if err := d.VerifyParts(ctx); err != nil {
		return err
	}
	return d.checkTables(ctx, d.tables())
}

// VerifyParts is like Verify, but leaves out the tables, of which memory has no copy. A store calls it before it
// gives up its memory.
func (d *DB) VerifyParts(ctx context.Context) error {
	return d.checkParts(ctx, d.uncached(ctx), d.oldFiles())
}

// Damage returns a files.ErrCorrupt while the directory has known damage, preferably that of a Part. It does not block.
func (d *DB) Damage() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.mu.damage) == 0 {
		return nil
	}
	return d.mu.damage[slices.Min(slices.Collect(maps.Keys(d.mu.damage)))]
}

// ReportTable records damage that was found in a table, or in a link to it with the same name.
func (d *DB) ReportTable(path string, err error) {
	number, _ := tableNumber(d.o.FS.PathBase(path))
	if errors.Is(d.conclude(number, err), files.ErrCorrupt) && d.o.Damaged != nil {
		d.o.Damaged(err)
	}
}

// dataCorruption is called by Pebble when Pebble finds a corrupt table. Each read of that table
// fails with its own error; nothing else is affected.
//
// Pebble repeats a failed compaction at once and forever, so this method delays the failure. The compaction holds
// no lock while it reads [source: compaction.go, runCompaction]. Only the stack tells it from other readers.
func (d *DB) dataCorruption(i pebble.DataCorruptionInfo) {
	d.ReportTable(i.Path, fmt.Errorf("%w: table %s: %w", files.ErrCorrupt, i.Path, i.Details))
	if calledBy("compactAndWrite") {
		d.holdBack(damagedRetry)
	}
}

// conclude records and returns the result of reading a table, or allParts.
func (d *DB) conclude(number uint64, err error) error {
	if d.Failure() != nil { // the files may belong to the next DB by now
		return files.ErrStopped
	}
	if err != nil && !errors.Is(err, files.ErrCorrupt) {
		return err
	}
	d.mu.Lock()
	_, known := d.mu.damage[number]
	if err == nil {
		delete(d.mu.damage, number)
	} else {
		d.mu.damage[number] = err
	}
	d.mu.Unlock()
	if err != nil && !known {
		d.o.Logger.Error("the data directory is damaged", causeOf(err))
		wake.Signal(d.found)
	}
	if err != nil {
		wake.Signal(d.o.Found)
	}
	return err
}

func (d *DB) uncached(ctx context.Context) vfs.FS {
	return files.Uncached(d.o.FS, func(int) error { return ctx.Err() })
}

// asDamage is like asCorrupt for the error of an operation that only reads, for which EIO means a bad sector.
func asDamage(err error) error { return asCorrupt(files.Unreadable(err)) }

// confirmed repeats a check that has found damage, because a read can also fail by accident.
func confirmed(check func() error) error {
	if err := asDamage(check()); !errors.Is(err, files.ErrCorrupt) {
		return err
	}
	return asDamage(check())
}

// tables returns the numbers of the current tables, newest first.
func (d *DB) tables() (numbers []uint64) {
	levels, _ := d.pebble.SSTables() // fails only if it has to read tables
	for _, t := range slices.Concat(levels...) {
		numbers = append(numbers, uint64(t.BackingSSTNum))
	}
	slices.Sort(numbers)
	slices.Reverse(numbers)
	return slices.Compact(numbers)
}

func (d *DB) checkTables(ctx context.Context, numbers []uint64) error {
	for _, number := range numbers {
		if err := d.checkTable(ctx, d.uncached(ctx), number); err != nil {
			return err
		}
	}
	return nil
}

func (d *DB) checkTable(ctx context.Context, fs vfs.FS, number uint64) error {
	err := confirmed(func() error { return CheckTable(ctx, fs, fs.PathJoin(d.o.Dir, tableName(number))) })
	if err != nil && !slices.Contains(d.tables(), number) { // a compaction has replaced it
		err = nil
	}
	return d.conclude(number, err)
}

// oldFiles returns the numbers of the OldLog's files plus oldLogBase, newest first.
func (d *DB) oldFiles() (numbers []uint64) {
	if d.o.OldLog == nil {
		return nil
	}
	for _, number := range slices.Backward(d.o.OldLog.OldFiles()) {
		numbers = append(numbers, oldLogBase+number)
	}
	return numbers
}

// checkOldFile records damage, but cannot disprove any.
func (d *DB) checkOldFile(fs vfs.FS, number uint64) error {
	if err := d.readOldFiles(fs, number); err != nil {
		return d.conclude(allParts, err)
	}
	return nil
}

func (d *DB) readOldFiles(fs vfs.FS, numbers ...uint64) error {
	for _, number := range numbers {
		if err := confirmed(func() error { return d.o.OldLog.CheckOldFile(fs, number-oldLogBase) }); err != nil {
			return err
		}
	}
	return nil
}

// checkParts checks all parts, and the given files of the OldLog.
func (d *DB) checkParts(ctx context.Context, fs vfs.FS, oldFiles []uint64) error {
	err := d.repair(ctx, fs, append(d.catalogParts(), d.o.Parts...))
	return d.conclude(allParts, errors.Join(err, d.readOldFiles(fs, oldFiles...)))
}

func (d *DB) catalogParts() (parts []Part) {
	for _, f := range d.catalog.all() {
		parts = append(parts, Part{
			Check:  func(_ context.Context, fs vfs.FS) error { return f.check(fs) },
			Repair: func(context.Context) error { return f.rewrite(d.Fail) },
		})
	}
	return parts
}

// checkCatalog is like VerifyParts for Pebble's own files.
func (d *DB) checkCatalog(ctx context.Context) error {
	if err := d.repair(ctx, d.uncached(ctx), d.catalogParts()); err != nil {
		return d.conclude(allParts, err)
	}
	return nil
}

// repair checks parts, and repairs the damaged ones if it can. It returns the errors that remain.
func (d *DB) repair(ctx context.Context, fs vfs.FS, parts []Part) (remaining error) {
	for _, p := range parts {
		damage := confirmed(func() error { return p.Check(ctx, fs) })
		if !errors.Is(damage, files.ErrCorrupt) || p.Repair == nil || d.displaced() {
			remaining = errors.Join(remaining, damage)
			continue
		}
		if err := cmp.Or(p.Repair(ctx), p.Check(ctx, fs)); err != nil {
			remaining = errors.Join(remaining, fmt.Errorf("%w; its repair has failed: %w", damage, err))
			continue
		}
		d.o.Logger.LogAttrs(ctx, slog.LevelWarn, "repaired a damaged file from memory", causeOf(damage), problem.DamageRepaired.Recent())
	}
	return remaining
}

// identify returns the directory that has the DB's path now, or nil if the operating system has none.
func (d *DB) identify() os.FileInfo {
	if vfs.Root(d.o.FS) != vfs.Default {
		return nil
	}
	info, _ := os.Stat(d.o.Dir)
	return info
}

// displaced reports whether the directory was moved or deleted. A repair could then write into another store,
// such as one that has been restored in its place.
func (d *DB) displaced() bool { return d.home != nil && !os.SameFile(d.home, d.identify()) }

// flushEnded is called by Pebble, under its locks, before it reports a flush as finished.
func (d *DB) flushEnded(i pebble.FlushInfo) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, t := range i.Output {
		d.mu.flushed = append(d.mu.flushed, uint64(t.FileNum))
	}
}

// takeFlushed returns the tables that flushes have written since the last call.
func (d *DB) takeFlushed() []uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	numbers := d.mu.flushed
	d.mu.flushed = nil
	return numbers
}

// checkFlushed reads back what a checkpoint has written, before the tail and the log are given up.
func (d *DB) checkFlushed() error {
	ctx := context.Background()
	return errors.Join(d.checkTables(ctx, d.takeFlushed()), d.checkCatalog(ctx))
}
