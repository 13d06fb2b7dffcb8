package backup_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/backup"
)

func TestDamagedTableIsNotBackedUp(t *testing.T) {
	t.Parallel()
	for name, target := range map[string]*bucket{"directory": nil, "bucket": {objects: objects{}}} {
		s := newToy(t, vfs.NewMem(), "/data")
		s.mustTurn(t, s.options(target), 1)
		s.rewrite(t, 1)
		f, err := s.fs.OpenReadWrite("/data/"+s.tables[1], vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.WriteAt([]byte("rot"), 4)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		_, _, err = backup.Write(t.Context(), s, s.options(target))
		if !errors.Is(err, embedded.ErrCorrupt) || !strings.Contains(err.Error(), s.tables[1]) {
			t.Errorf("backup to a %s: got %v, want an error that names the damaged table", name, err)
		}
	}
}

func quietly(backup.Progress) {}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// flipTables flips a bit in each table of a store or a backup.
func flipTables(t *testing.T, fs vfs.FS, dir string) {
	t.Helper()
	names, err := fs.List(dir + "/states")
	must(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			flip(t, fs, dir+"/states/"+name)
		}
	}
}

func TestBackupSharesNoFileWithAStore(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.put(1, 0, 100, 100)
	r.settle()
	made, _ := r.backup()
	must(t, errors.Join(r.store.Close(t.Context()), made.Restore(t.Context(), "/restored", quietly, unprepared)))
	for _, dir := range []string{"/data", "/restored"} {
		flipTables(t, r.fs, dir)
		must(t, made.Check(t.Context(), quietly))
	}
}

func TestLinkToTheStoreIsNotPassedOn(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, o := newToy(t, vfs.Default, dir+"/data"), backup.Options{Dir: dir + "/backups"}
	old, _, err := backup.Write(t.Context(), s, o)
	must(t, err)
	table, link := filepath.Join(s.dir, s.tables[0]), filepath.Join(old.Dir, "states", s.tables[0])
	must(t, errors.Join(os.Remove(link), os.Link(table, link))) // as earlier releases did
	made, _, err := backup.Write(t.Context(), s, o)
	must(t, err)
	flip(t, s.fs, table)
	must(t, made.Check(t.Context(), quietly))
}

func TestDamagedBackupIsNotPassedOn(t *testing.T) {
	t.Parallel()
	s := newToy(t, vfs.NewMem(), "/data")
	o, reports := s.options(nil), 0
	o.Damaged = func(error) { reports++ }
	old, _, err := backup.Write(t.Context(), s, o)
	must(t, err)
	flip(t, s.fs, old.Dir+"/states/"+s.tables[1])
	made, _, err := backup.Write(t.Context(), s, o)
	must(t, err)
	if err := made.Check(t.Context(), quietly); err != nil || reports != 1 {
		t.Errorf("after %d reports of damage: %v", reports, err)
	}
}

func TestPruneKeepsTheLastWholeBackup(t *testing.T) {
	t.Parallel()
	s := newToy(t, vfs.NewMem(), "/data")
	var all []*backup.Backup
	for range 3 {
		s.rewrite(t, 0)
		made, _, err := backup.Write(t.Context(), s, s.options(nil))
		must(t, err)
		all = append(all, made)
	}
	flip(t, s.fs, all[2].Dir+"/states/"+s.tables[0])
	if deleted, err := backup.Prune(t.Context(), s.Info(), s.options(nil), 1); deleted != 1 || !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("deleted %d backups: %v", deleted, err)
	}
	must(t, all[1].Check(t.Context(), quietly))
}

func TestRestoreRepeatedAfterFailedSync(t *testing.T) {
	t.Parallel()
	for _, target := range []backup.Options{{Dir: "/backups"}, {Bucket: &bucket{objects: objects{}}}} {
		disk, failed := vfs.NewCrashableMem(), false
		target.FS = faultfs.Wrap(disk, func(op, path string) error {
			if op == "sync" && strings.HasPrefix(path, "/restored") && strings.HasSuffix(path, "FORMAT.snapshot") && !failed {
				failed = true
				return faultfs.ErrLost
			}
			return nil
		})
		r := &rig{T: t, store: open(t, disk, "/data"), epoch: 1}
		r.raise()
		r.put(1, 0, 100, 100)
		made, _, err := backup.Write(t.Context(), r.store, target)
		must(t, err)
		if err := made.Restore(t.Context(), "/restored", quietly, unprepared); !errors.Is(err, faultfs.ErrLost) {
			t.Fatalf("the first restore: %v", err)
		}
		must(t, made.Restore(t.Context(), "/restored", quietly, unprepared))
		value(t, open(t, disk.CrashClone(vfs.CrashCloneCfg{}), "/restored"), 100)
	}
}
