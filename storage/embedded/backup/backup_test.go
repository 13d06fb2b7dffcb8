package backup_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/untar"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
	"github.com/quern-io/quern/storage/embedded/salvage"
)

const shards = 4

// A rig is a store together with the disk that it shares with its backups.
type rig struct {
	*testing.T
	fs    *brittle
	store *embedded.Store
	epoch uint64
}

// This type is a file system on which a test can make writes to the backups fail.
type brittle struct {
	vfs.FS
	fail atomic.Pointer[func(op, path string) error]
}

func (b *brittle) before(op, path string) error {
	if f := b.fail.Load(); f != nil && strings.HasPrefix(path, "/backups") {
		return (*f)(op, path)
	}
	return nil
}

func (b *brittle) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := b.before("create", name); err != nil {
		return nil, err
	}
	f, err := b.FS.Create(name, c)
	return &brittleFile{f, b, name}, err
}

func (b *brittle) Link(from, to string) error {
	if err := b.before("link", to); err != nil {
		return err
	}
	return b.FS.Link(from, to)
}

func (b *brittle) Rename(from, to string) error {
	if err := b.before("rename", to); err != nil {
		return err
	}
	return b.FS.Rename(from, to)
}

type brittleFile struct {
	vfs.File
	fs   *brittle
	name string
}

func (f *brittleFile) Write(p []byte) (int, error) {
	if err := f.fs.before("write", f.name); err != nil {
		return 0, err
	}
	return f.File.Write(p)
}

func (f *brittleFile) Sync() error {
	if err := f.fs.before("sync", f.name); err != nil {
		return err
	}
	return f.File.Sync()
}

func open(t *testing.T, fs vfs.FS, dir string) *embedded.Store {
	t.Helper()
	s, err := embedded.Open(t.Context(), embedded.Options{Dir: dir, FS: fs, Shards: shards, CacheBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close(context.Background()) })
	return s
}

func newRig(t *testing.T) *rig {
	t.Helper()
	r := &rig{T: t, fs: &brittle{FS: vfs.NewMem()}, epoch: 1}
	r.store = open(t, r.fs, "/data")
	r.raise()
	return r
}

func (r *rig) raise() {
	r.Helper()
	for shard := range uint32(shards) {
		if raised, err := r.store.Raise(r.Context(), []storage.Raise{{Shard: shard, Epoch: r.epoch}}); err != nil || !raised[0].OK {
			r.Fatal(raised, err)
		}
	}
}

// put writes a value to n keys of each shard. The last argument is the size to which each
// record is padded.
func (r *rig) put(value uint64, from, n, filler int) {
	r.Helper()
	for shard := range uint32(shards) {
		b := storage.Batch{Shard: shard, Epoch: r.epoch}
		for i := range n {
			record := binary.BigEndian.AppendUint64(nil, value)
			for len(record) < filler {
				record = binary.BigEndian.AppendUint64(record, rand.Uint64()) // random bytes do not compress
			}
			b.Records = append(b.Records, storage.Record{Key: fmt.Appendf(nil, "key-%06d", from+i), Value: record})
		}
		if v := r.store.Commit(r.Context(), []storage.Batch{b}); v[0].Err != nil {
			r.Fatal(v[0].Err)
		}
	}
}

// settle merges the store's tables. Otherwise a compaction in the background could replace them
// between two backups, and the second backup could not reuse them.
func (r *rig) settle() {
	r.Helper()
	if err := r.store.Compact(r.Context()); err != nil {
		r.Fatal(err)
	}
}

func (r *rig) backup() (*backup.Backup, int64) {
	r.Helper()
	made, added, err := backup.Write(r.Context(), r.store, backup.Options{Dir: "/backups", FS: r.fs})
	if err != nil {
		r.Fatal(err)
	}
	return made, added
}

// restore restores a backup into a data directory and opens the restored store.
func (r *rig) restore(from, to string) (*embedded.Store, error) {
	r.Helper()
	b, err := backup.Find(r.fs, from)
	if err != nil {
		return nil, err
	}
	none := func(backup.Progress) {}
	if err := b.Check(r.Context(), none); err != nil {
		return nil, err
	}
	if err := b.Restore(r.Context(), to, none, func(context.Context, storage.Store) error { return nil }); err != nil {
		return nil, err
	}
	return open(r.T, r.fs, to), nil
}

// value checks that all keys of a store have the same value, and returns that value.
func value(t *testing.T, s *embedded.Store, want int) (value uint64) {
	t.Helper()
	n := 0
	for shard := range uint32(shards) {
		err := s.Scan(t.Context(), shard, nil, nil, func(key, v []byte) bool {
			got := binary.BigEndian.Uint64(v)
			n++
			if n > 1 && got != value {
				t.Errorf("%s of shard %d has %d, others %d", key, shard, got, value)
			}
			value = got
			return true
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if n != want*shards {
		t.Errorf("%d keys, want %d", n, want*shards)
	}
	return value
}

// TestGenerations checks that each backup has the contents that the store had when the backup was
// taken. Each backup must also be self-contained, yet take space only for the changes.
func TestGenerations(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	const keys, filler = 2000, 500
	r.put(1, 0, keys, filler)
	r.settle()
	first, added := r.backup()
	if added < keys*shards*filler || added != first.Bytes {
		t.Errorf("the first backup has %d bytes and took %d", first.Bytes, added)
	}
	same, added := r.backup()
	if added > 20_000 || same.Dir == first.Dir {
		t.Errorf("one without a change took %d bytes, in %s", added, same.Dir)
	}
	r.put(2, 0, keys, 0)
	second, _ := r.backup()
	for dir, want := range map[string]uint64{first.Dir: 1, same.Dir: 1, second.Dir: 2, "/backups": 2} {
		s, err := r.restore(dir, "/of-"+r.fs.PathBase(dir))
		if err != nil {
			t.Fatal(err)
		}
		if got := value(t, s, keys); got != want {
			t.Errorf("%s has %d, want %d", dir, got, want)
		}
	}
	for _, dir := range []string{first.Dir, same.Dir, "/data"} {
		if err := r.fs.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	if s, err := r.restore("/backups", "/last"); err != nil || value(t, s, keys) != 2 {
		t.Errorf("the last backup alone: %v", err)
	}
}

// TestOtherTables checks that two different tables with the same name are not treated as the same
// table. After a restore, new tables reuse the names of unrelated tables in an earlier backup.
func TestOtherTables(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.put(1, 0, 500, 0)
	first, _ := r.backup()
	r.put(2, 0, 500, 0)
	r.backup()
	var err error
	if r.store, err = r.restore(first.Dir, "/restored"); err != nil {
		t.Fatal(err)
	}
	r.epoch++
	r.raise()
	r.put(3, 0, 500, 0)
	r.backup()
	if s, err := r.restore("/backups", "/again"); err != nil || value(t, s, 500) != 3 {
		t.Errorf("the backup of the restored store: %v", err)
	}
}

// TestCutShort fails each operation of a backup in turn. A partial backup must never count as a
// backup, and the next attempt must resume the partial backup.
func TestCutShort(t *testing.T) {
	t.Parallel()
	for _, links := range []bool{true, false} {
		for _, op := range []string{"create", "write", "sync", "rename"} {
			t.Run(fmt.Sprintf("%s, links %t", op, links), func(t *testing.T) {
				t.Parallel()
				r := newRig(t)
				r.put(1, 0, 100, 100)
				for n := 0; ; n++ {
					left, failed := n, false
					fail := func(o, _ string) error {
						if o == "link" && !links {
							return syscall.EXDEV
						}
						if o == op {
							left--
						}
						if left == -1 {
							left, failed = -2, true
							return syscall.ENOSPC
						}
						return nil
					}
					r.fs.fail.Store(&fail)
					_, _, err := backup.Write(t.Context(), r.store, backup.Options{Dir: "/backups", FS: r.fs})
					r.fs.fail.Store(nil)
					if !failed {
						if n == 0 || err != nil {
							t.Errorf("nothing failed at %d: %v", n, err)
						}
						break
					}
					if !errors.Is(err, embedded.ErrDiskFull) {
						t.Errorf("%d: %v", n, err)
					}
					if found, err := backup.Find(r.fs, "/backups"); !errors.Is(err, backup.ErrNone) {
						t.Fatalf("%d: a part counts as %v, %v", n, found, err)
					}
				}
				if s, err := r.restore("/backups", "/restored"); err != nil || value(t, s, 100) != 1 {
					t.Errorf("the last backup: %v", err)
				}
			})
		}
	}
}

// TestDamage checks that the error names a missing or modified file, and that nothing is restored.
func TestDamage(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.put(1, 0, 100, 100)
	made, _ := r.backup()
	names, err := r.fs.List(made.Dir + "/states")
	if err != nil || len(names) < 4 {
		t.Fatal(names, err)
	}
	for i, name := range append(names, "../BACKUP", "../FORMAT.snapshot", "../journal/00000001.log") {
		path := r.fs.PathJoin(made.Dir, "states", name)
		if info, err := r.fs.Stat(path); err != nil || i%2 == 0 || info.Size() == 0 {
			if err := r.fs.Rename(path, "/away"); err != nil {
				t.Fatal(err)
			}
			if _, err := r.restore(made.Dir, "/restored"); err == nil || !errors.Is(err, backup.ErrNone) && !strings.Contains(err.Error(), r.fs.PathBase(path)) {
				t.Errorf("without %s: %v", name, err)
			}
			if err := r.fs.Rename("/away", path); err != nil {
				t.Fatal(err)
			}
			continue
		}
		flip(t, r.fs, path)
		if _, err := r.restore(made.Dir, "/restored"); err == nil || !strings.Contains(err.Error(), r.fs.PathBase(path)) {
			t.Errorf("with a changed %s: %v", name, err)
		}
		flip(t, r.fs, path)
	}
	if _, err := r.fs.Stat("/restored"); err == nil {
		t.Error("something was restored")
	}
	if _, err := r.restore(made.Dir, "/restored"); err != nil {
		t.Error(err)
	}
}

// flip flips a bit in the middle of a file. A second call restores the bit.
func flip(t *testing.T, fs vfs.FS, path string) {
	t.Helper()
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		t.Fatal(path, err)
	}
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, info.Size()/2); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 1
	if _, err := f.WriteAt(b, info.Size()/2); err != nil {
		t.Fatal(err)
	}
}

// TestDirectoriesInUse checks that neither the backups of another store nor a directory with data
// are overwritten.
func TestDirectoriesInUse(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.put(1, 0, 10, 0)
	r.backup()
	other := open(t, r.fs, "/other")
	if _, _, err := backup.Write(t.Context(), other, backup.Options{Dir: "/backups", FS: r.fs}); !errors.Is(err, backup.ErrOther) {
		t.Errorf("into the backups of another store: %v", err)
	}
	if _, err := r.restore("/backups", "/data"); !errors.Is(err, embedded.ErrLocked) {
		t.Errorf("over a store in use: %v", err)
	}
	if err := r.store.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := r.restore("/backups", "/data"); !errors.Is(err, embedded.ErrNotEmpty) {
		t.Errorf("over data: %v", err)
	}
	if value(t, open(t, r.fs, "/data"), 10) != 1 {
		t.Error("the data has changed")
	}
}

// TestSalvage checks that everything outside the damaged part of a backup is restored.
func TestSalvage(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	const keys, filler = 3000, 200
	r.put(1, 0, keys, filler)
	r.backup()
	// These writes go into a second table. They replace only half of each block of the first, so that
	// damage loses records whether or not a compaction has merged the tables.
	for from := 0; from < keys; from += 10 {
		r.put(2, from, 5, filler)
	}
	made, _ := r.backup()
	names, err := r.fs.List(made.Dir + "/states")
	if err != nil {
		t.Fatal(err)
	}
	var largest string
	size := int64(0)
	for _, name := range names {
		path := r.fs.PathJoin(made.Dir, "states", name)
		if info, err := r.fs.Stat(path); err == nil && info.Size() > size {
			largest, size = path, info.Size()
		}
		if strings.HasPrefix(name, "MANIFEST") {
			flip(t, r.fs, path)
		}
	}
	flip(t, r.fs, largest)
	b, err := backup.Find(r.fs, made.Dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Check(t.Context(), func(backup.Progress) {}); !errors.Is(err, backup.ErrDamaged) || !strings.Contains(err.Error(), largest) {
		t.Errorf("check: %v", err)
	}
	report := ""
	err = b.Salvage(t.Context(), "/salvaged", salvage.Report{Lost: func(err error) { report += err.Error() + "\n" }}, unprepared)
	if err != nil || strings.Count(report, " has lost ") != 1 || !strings.Contains(report, largest+" has lost ") {
		t.Fatal(report, err)
	}
	s := open(t, r.fs, "/salvaged")
	if s.Info() != r.store.Info() {
		t.Errorf("the store is %+v, was %+v", s.Info(), r.store.Info())
	}
	found, older := 0, 0
	for shard := range uint32(shards) {
		err := s.Scan(t.Context(), shard, nil, nil, func(key, v []byte) bool {
			found++
			got, want := binary.BigEndian.Uint64(v), uint64(1)
			if key[len(key)-1] < '5' {
				want = 2
			}
			if got < want {
				older++
			} else if got != want {
				t.Errorf("%s has %d", key, got)
			}
			return true
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	// A block is 4 KiB and holds about 20 records.
	if lost := keys*shards - found + older; lost == 0 || lost > 100 {
		t.Errorf("%d records lack, and %d are older", keys*shards-found, older)
	}
	raised, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 1}})
	if err != nil || raised[0].Epoch != r.epoch {
		t.Errorf("a shard's epoch: %+v, %v", raised, err)
	}
}

// TestVersion1 restores a recorded backup with manifest version 1.
func TestVersion1(t *testing.T) {
	t.Parallel()
	dir := untar.Dir(t, "testdata/version1.tar.gz")
	b, err := backup.Find(nil, dir)
	if err != nil {
		t.Fatal(err)
	}
	none := func(backup.Progress) {}
	if err := b.Check(t.Context(), none); err != nil {
		t.Fatal(err)
	}
	to := t.TempDir()
	if err := b.Restore(t.Context(), to, none, func(context.Context, storage.Store) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if got := value(t, open(t, nil, to), 10); got != 7 {
		t.Errorf("the restored store has %d", got)
	}
}

// FuzzList checks that no manifest can make a restore touch files outside the new data directory.
func FuzzList(f *testing.F) {
	f.Add([]byte(`{"quern_backup":1,"cluster":"00112233445566778899aabbccddeeff","shards":4,"made_at":"2026-01-01T00:00:00Z"}
{"name":"states/1.sst","bytes":1,"xxh64":"1","changed":1}
{"name":"../../x","bytes":1,"xxh64":"1","changed":1}
{"name":"states/../../x","bytes":1,"xxh64":"1","changed":1}
`))
	f.Add([]byte(`{"quern_backup":2}`))
	f.Fuzz(func(t *testing.T, content []byte) {
		fs := vfs.NewMem()
		write := func(path string, content []byte) {
			file, err := fs.Create(path, vfs.WriteCategoryUnspecified)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = file.Write(slices.Clone(content))
			_ = file.Close()
		}
		if err := fs.MkdirAll("/backup/states", 0o755); err != nil {
			t.Fatal(err)
		}
		write("/backup/BACKUP", content)
		write("/x", nil)
		b, err := backup.Find(fs, "/backup")
		if b == nil {
			if err == nil {
				t.Error("neither a backup nor an error")
			}
			return
		}
		none := func(backup.Progress) {}
		_ = b.Check(t.Context(), none)
		_ = b.Restore(t.Context(), "/a/b/data", none, func(context.Context, storage.Store) error { return nil })
		for dir, want := range map[string]int{"/": 3, "/a": 1, "/a/b": 1} {
			if names, err := fs.List(dir); err != nil || len(names) != want {
				t.Errorf("%s has %q, %v", dir, names, err)
			}
		}
	})
}
