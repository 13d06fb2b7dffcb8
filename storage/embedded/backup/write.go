package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/files"
)

// ErrOther means that the directory holds backups of another store.
var ErrOther = errors.New("backup: directory holds backups of another store")

// Progress reports how far a backup or a restore has advanced.
type Progress struct {
	// Bytes is the number of bytes processed so far, out of Total. A backup does not count the
	// files that it reuses.
	Bytes, Total int64
}

// Store is a store that can be backed up: the embedded store, or a replica of the replicated
// store.
type Store interface {
	Info() storage.Info
	Snapshot(ctx context.Context) (*embedded.Snapshot, error)
}

// Options configure Write.
type Options struct {
	// Dir is the directory that holds the backups.
	Dir string
	// FS is the file system of Dir. Nil means the operating system's file system.
	FS vfs.FS
	// Progress, if set, is called repeatedly while the backup runs.
	Progress func(Progress)
	// Gentle throttles the backup, so that most disk and CPU time remains for other work.
	Gentle bool
	// Extended, if set, reports whether the store holds records that release 0.2.0 would not see.
	// That release then refuses the backup. Extended is called just after the snapshot is taken.
	Extended func(context.Context) (bool, error)
}

// writer writes one backup.
type writer struct {
	Options

	dir      string // the backup's directory; it is renamed at the end
	snapshot *embedded.Snapshot
	header   header
	// This field holds the tables that earlier backups already contain.
	had  map[table]storedFile
	list listWriter
	// These fields count bytes: the total, the bytes stored so far, and the bytes reused from
	// earlier backups.
	size, done, kept int64
	// added is the number of bytes that the previous backup did not contain.
	added int64
	// rested is the time at which the writer's last pause ended.
	rested time.Time
}

// A table identifies a table file; see doc.go.
type table struct {
	name           string
	bytes, changed int64
}

func (e *entry) table() table { return table{e.Name, e.Bytes, e.Changed} }

// storedFile is a file in the directory of a backup.
type storedFile struct {
	entry

	dir string
}

// Write backs up a running store. It returns the backup and the number of bytes that the previous
// backup did not contain. If Write fails or ctx ends, the next call reuses the files written so
// far. Write returns ErrOther, the context's error, or an error from Store.Snapshot or the file
// system.
func Write(ctx context.Context, s Store, o Options) (_ *Backup, added int64, err error) {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	if err := files.MakeDir(o.FS, o.Dir); err != nil {
		return nil, 0, fmt.Errorf("backup: %w", err)
	}
	lock, err := o.FS.Lock(o.FS.PathJoin(o.Dir, lockFile))
	if err != nil {
		return nil, 0, fmt.Errorf("backup: %s is in use, or not writable: %w", o.Dir, err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	store := s.Info()
	w := &writer{Options: o, dir: o.FS.PathJoin(o.Dir, unfinished), had: make(map[table]storedFile)}
	w.header = header{Version: baseVersion, Cluster: hex.EncodeToString(store.ClusterID[:]), Shards: store.Shards, MadeAt: time.Now().UTC().Truncate(time.Second)}
	if err := w.findPrevious(); err != nil {
		return nil, 0, err
	}
	if w.snapshot, err = s.Snapshot(ctx); err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, w.snapshot.Close()) }()
	if o.Extended != nil {
		if extended, err := o.Extended(ctx); err != nil {
			return nil, 0, fmt.Errorf("backup: %w", err)
		} else if extended {
			w.header.Version = extendedVersion
		}
	}
	if err := w.write(ctx); err != nil {
		return nil, 0, explain(err)
	}
	made, err := Find(o.FS, w.dir)
	return made, w.added, err
}

// findPrevious records the tables of the latest backup and of any interrupted backup.
func (w *writer) findPrevious() error {
	all, err := names(w.FS, w.Dir)
	if err != nil {
		return err
	}
	if len(all) > 0 { // keep the names in order even if the clock was set back
		last, _ := time.Parse(nameForm, all[len(all)-1]) // cannot fail: the list holds only valid backup names
		if !w.header.MadeAt.After(last) {
			w.header.MadeAt = last.Add(time.Second)
		}
		all = all[len(all)-1:]
	}
	for _, name := range append(all, unfinished) {
		dir := w.FS.PathJoin(w.Dir, name)
		l, err := readList(w.FS, dir)
		if errors.Is(err, ErrNone) || errors.Is(err, ErrDamaged) {
			continue
		}
		if err != nil {
			return err
		}
		if l.Cluster != w.header.Cluster {
			return fmt.Errorf("%w: use a directory other than %s, or move %s elsewhere", ErrOther, w.Dir, dir)
		}
		for _, e := range l.entries {
			if strings.HasSuffix(e.Name, ".sst") {
				w.had[e.table()] = storedFile{e, dir}
			}
		}
	}
	return nil
}

// write fills the backup's directory and gives the directory its final name.
func (w *writer) write(ctx context.Context) error {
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
	rest, err := w.keep(found)
	if err != nil {
		return err
	}
	defer w.list.file.Close() //nolint:errcheck // list.end has synced the file
	if !w.ownDisk() {         // on the store's own disk, tables are usually hard links and need no space
		if err := w.checkSpace(w.size - w.done); err != nil {
			return err
		}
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
	name := w.FS.PathJoin(w.Dir, w.header.MadeAt.Format(nameForm))
	if err := w.FS.Rename(w.dir, name); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	w.dir = name
	return syncDir(w.FS, w.Dir)
}

// findFiles lists the files of the snapshot, and adds up their sizes.
func (w *writer) findFiles() (found []entry, err error) {
	for _, dir := range append(subdirs, "") {
		names, err := w.FS.List(w.FS.PathJoin(w.snapshot.Dir, dir))
		if err != nil {
			return nil, fmt.Errorf("backup: %w", err)
		}
		slices.Sort(names)
		for _, name := range names {
			if dir != "" {
				name = dir + "/" + name
			}
			info, err := w.FS.Stat(w.at(w.snapshot.Dir, name))
			if err != nil {
				return nil, fmt.Errorf("backup: %w", err)
			}
			if info.IsDir() {
				continue
			}
			found = append(found, entry{Name: name, Bytes: info.Size(), Changed: info.ModTime().UnixNano()})
			w.size += info.Size()
		}
	}
	return found, nil
}

func (w *writer) at(dir, name string) string { return pathAt(w.FS, dir, name) }

// keep starts the manifest with the files that can be reused, and returns the remaining files.
func (w *writer) keep(found []entry) (rest []entry, err error) {
	temp := w.FS.PathJoin(w.dir, listTemp)
	file, err := w.FS.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	w.list = listWriter{file: file, sum: xxhash.New()}
	err = w.list.add(w.header)
	for _, e := range found {
		if p, ok := w.had[e.table()]; err == nil && ok && w.keeps(p) {
			err = w.list.add(p.entry)
			w.done += e.Bytes
			continue
		}
		rest = append(rest, e)
	}
	if err == nil {
		err = w.FS.Rename(temp, w.FS.PathJoin(w.dir, listFile))
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return rest, nil
}

// keeps reports whether the new backup contains a file of an earlier backup, after hard-linking the
// file into place if necessary.
func (w *writer) keeps(p storedFile) bool {
	path := w.at(w.dir, p.Name)
	if p.dir != w.dir && w.FS.Link(w.at(p.dir, p.Name), path) != nil {
		return false
	}
	info, err := w.FS.Stat(path)
	return err == nil && info.Size() == p.Bytes
}

// fetch puts a file of the snapshot into the backup. A table on the same disk is hard-linked; any
// other file is copied.
func (w *writer) fetch(ctx context.Context, e entry) error {
	from, to := w.at(w.snapshot.Dir, e.Name), w.at(w.dir, e.Name)
	if err := w.FS.RemoveAll(to); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	linked := strings.HasSuffix(e.Name, ".sst") && w.FS.Link(from, to) == nil
	if linked {
		to = ""
	} else if err := w.checkSpace(e.Bytes); err != nil {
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

// rest throttles a gentle backup. The method sleeps for three times as long as the writer has
// worked since the last pause.
func (w *writer) rest(ctx context.Context) {
	if !w.Gentle {
		return
	}
	pause := time.NewTimer(3 * time.Since(w.rested))
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-ctx.Done():
	}
	w.rested = time.Now()
}

// checkSpace returns ErrDiskFull if the given number of bytes does not fit on the disk. On the
// store's own disk, the store's reserve of free space must remain free as well.
func (w *writer) checkSpace(need int64) error {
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
func (w *writer) ownDisk() bool {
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
