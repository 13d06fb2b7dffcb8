package replicated

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
)

// flip flips one bit of a file.
func flip(t *testing.T, fs vfs.FS, path string, at int64, bit int) {
	t.Helper()
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, at); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 1 << bit
	if _, err := f.WriteAt(b, at); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestDamagedLog flips single bits in the log. An entry must be read either correctly or not at
// all. Opening the log must fail if it lacks entries that the state database needs.
func TestDamagedLog(t *testing.T) {
	t.Parallel()
	r, err := newLogRig(3, nil)
	if err != nil {
		t.Fatal(err)
	}
	for range 120 {
		if err := r.step(); err != nil {
			t.Fatal(err)
		}
	}
	r.log.fail()
	rng := rand.New(rand.NewPCG(seeds.One(t), 1))
	refused, whole := 0, 0
	for range 400 {
		disk := r.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rng})
		file := r.log.files[rng.IntN(len(r.log.files))]
		flip(t, disk, file.Path, rng.Int64N(file.size), rng.IntN(8))
		l, err := openLog(r.directory(disk, nil), smallLog, slog.New(slog.DiscardHandler), r.flushed)
		if err != nil {
			if !errors.Is(err, files.ErrCorrupt) && !errors.Is(err, files.ErrNewer) {
				t.Errorf("error: %v", err)
			}
			refused++
			continue
		}
		l.fail()
		d := &dirDisk{log: l}
		for _, number := range slices.Backward(d.OldFiles()) {
			err = errors.Join(err, d.CheckOldFile(disk, number))
		}
		if err := errors.Join(err, d.parts()[0].Check(t.Context(), disk), holds(l, r.saved, r.flushed)); err != nil {
			t.Error(err)
		}
		whole++
	}
	if refused == 0 || whole == 0 {
		t.Errorf("%d were refused, %d opened", refused, whole)
	}
}

// TestDamageWhileOpen checks that an entry that gets corrupted on disk is never returned.
func TestDamageWhileOpen(t *testing.T) {
	t.Parallel()
	r, err := newLogRig(4, nil)
	if err != nil {
		t.Fatal(err)
	}
	for range 60 {
		if err := r.step(); err != nil {
			t.Fatal(err)
		}
	}
	defer r.log.fail()
	r.log.setApplied(r.log.lastIndex()) // so that old entries are read from the disk
	first := r.log.firstIndex()
	flip(t, r.disk, r.log.files[0].Path, r.log.files[0].size-1, 0)
	for lo := first; ; lo++ {
		found, err := r.log.entries(lo, lo+1, 1)
		if errors.Is(err, raft.ErrCompacted) {
			return
		}
		if err != nil || string(found[0].GetData()) != string(r.saved.entries[lo-1].GetData()) {
			t.Fatalf("entry %d: %v, %v", lo, found, err)
		}
		if lo == r.log.lastIndex() {
			t.Fatal("the damage was not met")
		}
	}
}

// roomFS reports a configurable amount of free space.
type roomFS struct {
	vfs.FS

	free atomic.Uint64
}

func (f *roomFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: f.free.Load(), TotalBytes: 1 << 40}, nil
}

// TestFullDirectory checks that as a disk fills up, the replica first refuses commits and later
// refuses log entries, but always saves votes. Everything must resume when there is space again.
func TestFullDirectory(t *testing.T) {
	t.Parallel()
	fs := &roomFS{FS: vfs.NewMem()}
	fs.free.Store(1 << 30)
	o := dirOptions{dir: "/data", fs: fs, minFreeBytes: 1000, tailBytes: 1000}
	if err := createDir(o, rigID, 7); err != nil {
		t.Fatal(err)
	}
	d, err := openDir(o)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = d.Close() }()
	index := uint64(1)
	save := func() error {
		e := &raftpb.Entry{Index: new(index + 1), Term: new(uint64(1)), Data: []byte("x")}
		err := d.Save(nil, []*raftpb.Entry{e}, true)
		if err == nil {
			index++
		}
		return err
	}
	// Poll, because the disk may use a slightly outdated measurement of the free space.
	until := func(what string, do func() error, full bool) {
		t.Helper()
		for errors.Is(do(), files.ErrFull) != full {
			if !d.pause(t.Context()) {
				t.Fatalf("%s: never %v", what, full)
			}
		}
	}
	fs.free.Store(900)
	until("room", d.Room, true)
	if err := save(); err != nil {
		t.Errorf("an entry in the first half of the reserve: %v", err)
	}
	fs.free.Store(300)
	until("save", save, true)
	if err := d.Save(&raftpb.HardState{Term: new(uint64(9)), Vote: new(uint64(2))}, nil, true); err != nil {
		t.Errorf("a vote: %v", err)
	}
	fs.free.Store(1 << 30)
	until("save", save, false)
	until("room", d.Room, false)
}

// FuzzLog opens arbitrary bytes as a log. Opening the log must not panic, and must return only
// known errors.
func FuzzLog(f *testing.F) {
	h := journal.Header{Rewritten: true, Number: 1, First: 1, Salt: 7}
	whole := h.Encode()
	for i, content := range [][]byte{
		appendFileFrame(nil, hardState{1, 2, 0}, entryID{}),
		appendSaveFrame(nil, hardState{1, 2, 0}, []*raftpb.Entry{
			{Index: new(uint64(1)), Term: new(uint64(1)), Data: []byte("one")}, {Index: new(uint64(2)), Term: new(uint64(1))},
		}),
		appendSaveFrame(nil, hardState{2, 0, 1}, []*raftpb.Entry{{Index: new(uint64(2)), Term: new(uint64(2)), Data: []byte("two")}}),
	} {
		frame := append(make([]byte, journal.HeaderSize), content...)
		journal.SealFrame(frame, uint64(i+1), h.Salt)
		whole = append(whole, frame...)
	}
	f.Add(whole)
	f.Add(whole[:len(whole)-3])
	f.Add(whole[:journal.FirstFrame])
	f.Fuzz(func(t *testing.T, content []byte) {
		fs := vfs.NewMem()
		if err := errors.Join(fs.MkdirAll("/log", 0o755), files.WriteSynced(fs, "/log/00000001.log", content)); err != nil {
			t.Fatal(err)
		}
		l, err := openLog(&journal.Directory{FS: fs, Dir: "/log"}, smallLog, slog.New(slog.DiscardHandler), 0)
		if err != nil {
			if !errors.Is(err, files.ErrCorrupt) && !errors.Is(err, files.ErrNewer) {
				t.Errorf("error: %v", err)
			}
			return
		}
		defer l.fail()
		for lo := l.firstIndex(); lo <= l.lastIndex(); lo++ {
			if found, err := l.entries(lo, lo+1, 1); err != nil || found[0].GetIndex() != lo {
				t.Errorf("entry %d: %v, %v", lo, found, err)
			}
		}
	})
}

// FuzzLogFrame checks that any frame that decodes also survives a round trip.
func FuzzLogFrame(f *testing.F) {
	f.Add(appendFileFrame(nil, hardState{1, 2, 3}, entryID{4, 5}))
	f.Add(appendSaveFrame(nil, hardState{1, 2, 3}, []*raftpb.Entry{{Index: new(uint64(9)), Term: new(uint64(300)), Data: []byte("data")}}))
	f.Add(appendSaveFrame(nil, hardState{}, nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		frame, err := decodeLogFrame(b)
		if err != nil {
			return
		}
		again := appendSaveFrame(nil, frame.hard, frame.entries)
		if frame.begins {
			again = appendFileFrame(nil, frame.hard, frame.last)
		}
		if got, err := decodeLogFrame(again); err != nil || len(got.entries) != len(frame.entries) || got.hard != frame.hard || got.last != frame.last {
			t.Errorf("%x came back as %x: %v", b, again, err)
		}
	})
}

// TestFilesLost removes or truncates each file and directory of the log and the state database in
// turn. The replica must either find all its data, or report ErrCorrupt so that the replica is
// rebuilt.
func TestFilesLost(t *testing.T) {
	t.Parallel()
	r, err := newDiskRig(1, 7)
	for i := 0; i < 100 && err == nil; i++ {
		err = r.step()
	}
	if err := errors.Join(err, r.disk.Close()); err != nil {
		t.Fatal(err)
	}
	whole, paths := r.mem, []string{"/data/" + logDir, "/data/" + statesDir}
	for _, dir := range paths[:2] {
		names, _ := whole.List(dir)
		for _, name := range names {
			paths = append(paths, dir+"/"+name)
		}
	}
	if !slices.ContainsFunc(paths, func(path string) bool { return strings.HasSuffix(path, ".sst") }) {
		t.Fatalf("no table is among %v", paths)
	}
	for i, path := range paths {
		for how, damage := range map[string]func() error{
			"removed": func() error { return r.mem.RemoveAll(path) },
			"truncated": func() error {
				content, err := files.Read(r.mem, path, -1)
				return errors.Join(err, files.WriteSynced(r.mem, path, content[:len(content)/2]))
			},
		} {
			if i < 2 && how == "truncated" {
				continue
			}
			r.mem = whole.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: r.rng})
			if err := damage(); err != nil {
				t.Fatal(err)
			}
			if r.disk, err = openDir(r.options()); err == nil {
				err = errors.Join(r.apply(r.disk, r.model.Applied()), r.same(), r.disk.Close())
			}
			if err != nil && !errors.Is(err, ErrCorrupt) {
				t.Errorf("%s is %s: %v", path, how, err)
			}
		}
	}
}
