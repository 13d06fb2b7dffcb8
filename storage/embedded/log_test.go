package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/payload"
)

const logTail = 4 << 10

var keeping = embedded.Options{KeepLog: true, TailBytes: logTail, GrowBytes: -1, MinFreeBytes: 1 << 20}

// fillLog makes commits of a quarter of a tail each, and returns their keys.
func (r *rig) fillLog(prefix string, commits int) (keys []string) {
	r.Helper()
	for i := range commits {
		keys = append(keys, fmt.Sprint(prefix, i))
		r.must(keys[i], strings.Repeat("v", logTail/8))
	}
	synctest.Wait()
	return keys
}

func (r *rig) logEnd() storage.Position {
	r.Helper()
	end, err := r.store.LogEnd(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	return end
}

// readLog returns the first key of each commit after a position. Each call of ReadLog reads one commit.
func (r *rig) readLog(at storage.Position) (keys []string, _ storage.Position, err error) {
	for more := true; more && err == nil; {
		more = false
		at, err = r.store.ReadLog(r.Context(), at, func(_ uint64, batches []byte) bool {
			b, _, _ := payload.CutBatch(batches)
			key, _, _, _, _ := payload.DecodeRecord(b.Entry[payload.BatchHeaderSize:])
			keys, more = append(keys, string(key)), true
			return false
		})
	}
	return keys, at, err
}

// fork returns a rig on a copy of the disk after a power cut.
func (r *rig) fork(o embedded.Options) *rig {
	r.Helper()
	next := &rig{T: r.T, disk: r.disk.CrashClone(vfs.CrashCloneCfg{})}
	next.fs = newFaultFS(next.disk)
	o.FS, o.Dir = next.fs, "/data"
	o.CacheBytes = 1 << 20
	var err error
	next.store, err = embedded.Open(r.Context(), o)
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { _ = next.store.Close(context.Background()) })
	return next
}

func (r *rig) journalFiles() int {
	r.Helper()
	names, err := r.disk.List("/data/journal")
	if err != nil {
		r.Fatal(err)
	}
	return len(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".log") }))
}

// TestLogOutlivesCheckpointsAndRecoveries reads each commit once, whatever has happened to its file.
func TestLogOutlivesCheckpointsAndRecoveries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, keeping)
		from := r.logEnd()
		want := r.fillLog("a", 10)
		r.fs.set(once("sync", inJournal, errDisk))
		if v := r.commit("unclear", "v"); v.Status != storage.Unclear {
			t.Fatal(v)
		}
		if r.get(r.store, "unclear") != "" {
			want = append(want, "unclear")
		}
		want = append(want, r.fillLog("b", 10)...)
		got, at, err := r.readLog(from)
		if err != nil || !slices.Equal(got, want) || at.Number != r.logEnd().Number {
			t.Fatalf("read %v up to %d, %v; want %v", got, at.Number, err, want)
		}

		r.store.KeepLog(at.Number)
		want = r.fillLog("c", 10)
		r = r.fork(keeping).fork(keeping)
		want = append(want, r.fillLog("d", 10)...)
		r.raise(2)
		got, at, err = r.readLog(at)
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("after two power cuts, read %v, %v; want %v", got, err, want)
		}

		r.store.KeepLog(at.Number)
		time.Sleep(2 * time.Second)
		if _, _, err := r.readLog(at); err != nil || r.journalFiles() > 2 {
			t.Errorf("%d files remain after the log has been read; reading on: %v", r.journalFiles(), err)
		}
	})
}

// TestLogYields checks that a reader that falls behind gets a gap, and costs no commit.
func TestLogYields(t *testing.T) {
	t.Parallel()
	for name, pressure := range map[string]func(r *rig) *rig{
		"to its limit": func(r *rig) *rig {
			r.fillLog("b", 4*32)
			return r
		},
		"to the reserve": func(r *rig) *rig {
			r.fs.usage.Store(&vfs.DiskUsage{AvailBytes: uint64(keeping.MinFreeBytes) + logTail})
			time.Sleep(2 * time.Second)
			return r
		},
		"to a start without the option": func(r *rig) *rig { return r.fork(embedded.Options{}) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, keeping)
				from := r.logEnd()
				r.fillLog("a", 20)
				if _, _, err := r.readLog(from); err != nil {
					t.Fatal(err)
				}
				r = pressure(r)
				if got, _, err := r.readLog(from); !errors.Is(err, storage.ErrLogGap) || len(got) > 0 {
					t.Errorf("read %d commits, %v", len(got), err)
				}
				from = r.logEnd()
				r.must("next", "v")
				if got, _, err := r.readLog(from); err != nil || len(got) != 1 {
					t.Errorf("after the gap, read %v, %v", got, err)
				}
			})
		})
	}
}

func TestAPromptReaderKeepsItsLogOnACrowdedDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, keeping)
		r.fs.usage.Store(&vfs.DiskUsage{AvailBytes: uint64(keeping.MinFreeBytes) + logTail})
		at := r.logEnd()
		for i := range 20 {
			want := r.fillLog(fmt.Sprint(i), 1)
			time.Sleep(time.Second)
			got, next, err := r.readLog(at)
			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("read %v, %v; want %v", got, err, want)
			}
			at = next
			r.store.KeepLog(at.Number)
		}
	})
}

// TestLogOfAnOldCopy checks that a copy of a directory does not take the original's position for its own.
func TestLogOfAnOldCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		original := newRig(t, keeping)
		original.must("common", "v")
		copied := original.fork(keeping)
		original.must("original", "v")
		copied.fillLog("copy", 10)
		if got, _, err := copied.readLog(original.logEnd()); !errors.Is(err, storage.ErrLogGap) {
			t.Errorf("read %v, %v", got, err)
		}
	})
}

func TestCompactWaitsForTheLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, keeping)
		from := r.logEnd()
		want := r.fillLog("a", 10)
		if err := r.store.Compact(t.Context()); !errors.Is(err, storage.ErrLogKept) {
			t.Errorf("without a reader: %v", err)
		}
		compacted := make(chan error)
		go func() { compacted <- r.store.Compact(t.Context()) }()
		time.Sleep(storage.KeptPatience / 2)
		got, at, err := r.readLog(from)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("read %v, %v", got, err)
		}
		r.store.KeepLog(at.Number)
		if err := <-compacted; err != nil || r.journalFiles() != 1 {
			t.Errorf("%d files remain, %v", r.journalFiles(), err)
		}
		if _, _, err := r.readLog(at); err != nil {
			t.Errorf("reading on: %v", err)
		}
	})
}
