package states

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
)

// TestOpenKeepsTables loses the pages of a MANIFEST in a failed sync. When the database is next
// opened, Pebble still reads those pages from the page cache. The database must not delete the
// tables that those pages mark as obsolete, because a power failure would lose those pages.
func TestOpenKeepsTables(t *testing.T) {
	t.Parallel()
	mem := vfs.NewCrashableMem()
	if err := errors.Join(mem.MkdirAll("/states", 0o755), atomicfile.SyncDir(mem, "/")); err != nil {
		t.Fatal(err)
	}
	var lose atomic.Bool
	open := func(fs vfs.FS) *DB {
		d := New(Options{
			FS: fs, Dir: "/states", Logger: slog.New(slog.DiscardHandler),
			Spare: func() error { return nil }, Failed: func(error) {},
		})
		if err := d.Open(); err != nil {
			t.Fatal(err)
		}
		return d
	}
	shut := func(d *DB) {
		d.Halt()
		_ = d.Close() // one of the databases has failed on purpose
	}
	fs := faultfs.Wrap(mem, func(op, path string) error {
		if lose.Load() && op == "sync" && strings.Contains(path, "MANIFEST") {
			return faultfs.ErrLost
		}
		return nil
	})
	d := open(fs)
	key := appendStateKey(nil, 0, []byte("key"))
	for _, value := range []string{"1", "2", "3"} {
		if err := errors.Join(d.pebble.Set(key, []byte(value), pebble.NoSync), d.flush()); err != nil {
			t.Fatal(err)
		}
	}
	lose.Store(true)
	close(d.started)
	_ = d.pebble.Compact(t.Context(), key, append(key, 0), false)
	if d.Failure() == nil {
		t.Fatal("no MANIFEST was written")
	}
	shut(d)
	lose.Store(false)
	shut(open(fs))
	if err := atomicfile.SyncDir(mem, "/states"); err != nil { // opening the database again would also sync the directory
		t.Fatal(err)
	}

	d = open(mem.CrashClone(vfs.CrashCloneCfg{}))
	defer shut(d)
	value, closer, err := d.pebble.Get(key)
	if err != nil || string(value) != "3" {
		t.Fatalf("read %q, %v", value, err)
	}
	_ = closer.Close()
}

// TestMemTablesLeaveTheCache lets the memtables grow to their full size, which exceeds the block
// cache. Blocks must still be cached.
func TestMemTablesLeaveTheCache(t *testing.T) {
	t.Parallel()
	d := New(Options{
		FS: vfs.NewMem(), Dir: "/states", CacheBytes: 1 << 20, Logger: slog.New(slog.DiscardHandler),
		Spare: func() error { return nil }, Failed: func(error) {},
	})
	if err := d.Open(); err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	defer d.Halt()
	key := func(i int) []byte { return fmt.Appendf(nil, "s%05d", i) }
	value := make([]byte, 1<<10)
	for i := range 10_000 {
		if err := d.pebble.Set(key(i), value, pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	close(d.started)
	if err := d.pebble.Compact(t.Context(), key(0), key(10_000), false); err != nil {
		t.Fatal(err)
	}
	misses := func() int64 {
		for i := range 100 {
			if err := d.get(key(i), i, func(int, []byte) {}); err != nil {
				t.Fatal(err)
			}
		}
		return d.pebble.Metrics().BlockCache.Misses
	}
	if first, second := misses(), misses(); second != first {
		t.Errorf("reading 100 keys again missed the cache %d times", second-first)
	}
}
