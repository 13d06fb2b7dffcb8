package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/files"
)

// dirWriter writes one backup to a directory.
type dirWriter struct {
	*writer

	dir string // the backup's directory; it is renamed at the end
	// had holds the tables that earlier backups already contain.
	had      map[table]storedFile
	list     listWriter
	listFile vfs.File
	// done counts the bytes stored so far, and kept the bytes reused from earlier backups.
	done, kept int64
}

// storedFile is a file in the directory of a backup.
type storedFile struct {
	entry

	dir    string
	madeAt time.Time // of that backup
}

// ErrBusy means that another process holds the lock of the directory of backups.
var ErrBusy = errors.New("backup: another process is writing a backup")

// lockDir keeps other writers out of a directory of backups. It returns ErrBusy if there is one already.
func lockDir(fsys vfs.FS, dir string) (io.Closer, error) {
	lock, err := files.Lock(fsys, fsys.PathJoin(dir, lockFile))
	if err == nil {
		return lock, nil
	}
	if _, ok := errors.AsType[*fs.PathError](err); ok { // the lock file could not be created
		return nil, fmt.Errorf("backup: %s is not writable: %w", dir, err)
	}
	if !errors.Is(err, syscall.EAGAIN) && !errors.Is(err, syscall.EACCES) { // POSIX allows either for a lock that is held
		return nil, fmt.Errorf("backup: lock %s: %w", dir, err)
	}
	// The manifest is only a hint, because it may still be the manifest of an interrupted backup.
	if l, err := readList(fsys, fsys.PathJoin(dir, unfinished)); err == nil && l.Node != "" {
		return nil, fmt.Errorf("%w to %s; the unfinished backup there is from node %s", ErrBusy, dir, l.Node)
	}
	return nil, fmt.Errorf("%w to %s", ErrBusy, dir)
}

func writeDir(ctx context.Context, common *writer) (_ *Backup, err error) {
	w := &dirWriter{writer: common, dir: common.FS.PathJoin(common.Dir, unfinished), had: make(map[table]storedFile)}
	if err := files.MakeDir(w.FS, w.Dir); err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	lock, err := lockDir(w.FS, w.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := w.findPrevious(); err != nil {
		return nil, err
	}
	if err := w.withSnapshot(ctx, func() error { return explain(w.write(ctx)) }); err != nil {
		return nil, err
	}
	return Find(w.FS, w.dir)
}

// findPrevious records the tables of the latest readable backup and of any interrupted backup.
func (w *dirWriter) findPrevious() error {
	all, err := names(w.FS, w.Dir)
	if err != nil {
		return err
	}
	if len(all) > 0 {
		w.follow(all[len(all)-1])
	}
	for _, name := range slices.Backward(all) {
		readable, err := w.readPrevious(name)
		if err != nil {
			return err
		}
		if readable {
			break
		}
	}
	_, err = w.readPrevious(unfinished)
	return err
}

// readPrevious checks that the new backup may follow an earlier one, and records that one's tables.
func (w *dirWriter) readPrevious(name string) (readable bool, err error) {
	dir := w.FS.PathJoin(w.Dir, name)
	l, err := readList(w.FS, dir)
	if errors.Is(err, ErrNone) || errors.Is(err, ErrDamaged) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if name != unfinished || l.Cluster != w.header.Cluster {
		if err := w.admit(&l.header, w.Dir, dir); err != nil {
			return false, err
		}
	}
	for _, e := range l.entries {
		if e.isTable() {
			w.had[e.table()] = storedFile{e, dir, l.MadeAt}
		}
	}
	return true, nil
}

// write fills the backup's directory and gives the directory its final name.
func (w *dirWriter) write(ctx context.Context) error {
	found, err := w.findFiles()
	if err != nil {
		return err
	}
	kept := make(map[string]bool, len(found))
	for _, e := range found {
		kept[e.Name] = w.had[e.table()].dir == w.dir
	}
	if err := clearSubdirs(w.FS, w.dir, kept); err != nil {
		return err
	}
	w.rested = time.Now()
	rest, err := w.keep(ctx, found)
	if err != nil {
		return err
	}
	defer w.listFile.Close()
	if err := w.checkSpace(w.size - w.done); err != nil {
		return err
	}
	w.kept = w.done
	for _, e := range rest {
		if err := w.fetch(ctx, e); err != nil {
			return err
		}
	}
	if err := syncSubdirs(w.FS, w.dir); err != nil {
		return err
	}
	if err := w.list.end(); err != nil {
		return err
	}
	if err := w.listFile.Sync(); err != nil {
		return fmt.Errorf("backup: sync manifest: %w", err)
	}
	name := w.FS.PathJoin(w.Dir, w.header.MadeAt.Format(nameForm))
	if err := w.FS.Rename(w.dir, name); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	w.dir = name
	return atomicfile.SyncDir(w.FS, w.Dir)
}

// keep starts the manifest with the files that can be reused, and returns the remaining files.
func (w *dirWriter) keep(ctx context.Context, found []entry) (rest []entry, err error) {
	temp := w.FS.PathJoin(w.dir, listTemp)
	file, err := w.FS.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	w.listFile, w.list = file, listWriter{to: file, sum: xxhash.New()}
	err = w.list.add(w.header)
	for _, e := range found {
		if p, ok := w.had[e.table()]; err == nil && ok && w.keeps(ctx, p) {
			err = w.list.add(p.entry)
			w.done += e.Bytes
			continue
		}
		rest = append(rest, e)
	}
	err = cmp.Or(err, ctx.Err())
	if err == nil {
		err = w.FS.Rename(temp, w.FS.PathJoin(w.dir, listFile))
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return rest, nil
}

// keeps reports whether the new backup contains a file of an earlier backup, after hard-linking the
// file into place if necessary. It refuses a damaged file, and a link to the store's own table, which an
// earlier release may have made.
func (w *dirWriter) keeps(ctx context.Context, p storedFile) bool {
	from, path := w.at(p.dir, p.Name), w.at(w.dir, p.Name)
	if sameFile(w.FS, from, w.at(w.snapshot.Dir, p.Name)) || (p.dir != w.dir && w.FS.Link(from, path) != nil) {
		return false
	}
	if w.done < recheckBytes || due(p.Name, p.madeAt, w.header.MadeAt) {
		err := p.verify(ctx, w.FS, func(int64) { w.rest(ctx) })
		if errors.Is(err, ErrDamaged) && w.Damaged != nil {
			w.Damaged(err)
		}
		return err == nil
	}
	info, err := w.FS.Stat(path)
	return err == nil && info.Size() == p.Bytes
}

// fetch copies a file of the snapshot into the backup. A link would share any later damage with the store.
func (w *dirWriter) fetch(ctx context.Context, e entry) error {
	if err := w.check(ctx, e); err != nil {
		return err
	}
	from, to := w.at(w.snapshot.Dir, e.Name), w.at(w.dir, e.Name)
	if err := w.FS.RemoveAll(to); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if err := w.checkSpace(e.Bytes); err != nil {
		return err
	}
	done := w.done
	sum, err := transfer(ctx, w.FS, from, to, func(n int64) {
		w.done += n
		w.Progress(Progress{w.done - w.kept, w.size - w.kept})
		w.rest(ctx)
	})
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	w.rest(ctx)
	e.Sum = sumText(sum)
	w.added += w.done - done
	return w.list.add(e)
}

// checkSpace returns ErrDiskFull if the given number of bytes does not fit on the disk. On the
// store's own disk, the store's reserve of free space must remain free as well.
func (w *dirWriter) checkSpace(need int64) error {
	usage, err := w.FS.GetDiskUsage(w.dir)
	if err != nil {
		return nil //nolint:nilerr // without a reading, a full disk shows up as a failed write
	}
	keep := uint64(0)
	if w.ownDisk() {
		keep = w.snapshot.Reserve
	}
	if usage.AvailBytes < uint64(need)+keep {
		return fmt.Errorf("%w: need %d MB in %s, but only %d MB are free: delete old backups or free some space, then run the same command to resume",
			embedded.ErrDiskFull, (uint64(need)+keep)>>20, w.Dir, usage.AvailBytes>>20)
	}
	return nil
}

// ownDisk reports whether the backup is on the store's disk.
func (w *dirWriter) ownDisk() bool {
	here, err := w.FS.Stat(w.dir)
	there, err2 := w.FS.Stat(w.snapshot.Dir)
	return errors.Join(err, err2) == nil && here.DeviceID() == there.DeviceID()
}

// explain adds advice to an error that was caused by a full disk.
func explain(err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return fmt.Errorf("%w: %w: delete old backups or free some space, then run the same command to resume", embedded.ErrDiskFull, err)
	}
	return err
}
