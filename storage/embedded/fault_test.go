package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

var errDisk = errors.New("input/output error")

// A rig is a store on a disk that a test can break.
type rig struct {
	*testing.T
	disk  *vfs.MemFS
	fs    *faultFS
	store *embedded.Store
}

// faultFS is a file system on which a test can make operations fail. The test can also set the
// free space that it reports.
type faultFS struct {
	vfs.FS
	rule  atomic.Pointer[func(op, path string) error]
	usage atomic.Pointer[vfs.DiskUsage]
}

func (f *faultFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	if u := f.usage.Load(); u != nil {
		return *u, nil
	}
	return vfs.DiskUsage{}, vfs.ErrUnsupported
}

func (f *faultFS) set(rule func(op, path string) error) {
	if rule == nil {
		f.rule.Store(nil)
		return
	}
	f.rule.Store(&rule)
}

func newFaultFS(disk vfs.FS) *faultFS {
	f := &faultFS{}
	f.FS = faultfs.Wrap(disk, func(op, path string) error {
		if rule := f.rule.Load(); rule != nil {
			return (*rule)(op, path)
		}
		return nil
	})
	return f
}

// newRig opens a store and raises shard 1 to epoch 1.
func newRig(t *testing.T, o embedded.Options) *rig {
	t.Helper()
	r := &rig{T: t, disk: vfs.NewCrashableMem()}
	r.fs = newFaultFS(r.disk)
	o.FS = r.fs
	o.Dir = "/data"
	o.Shards = crashShards
	o.CacheBytes = 1 << 20
	o.RetryMin, o.RetryMax = time.Millisecond, 5*time.Millisecond
	s, err := embedded.Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	r.store = s
	t.Cleanup(func() {
		r.fs.set(nil)
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	r.raise(1)
	return r
}

func (r *rig) raise(epoch uint64) {
	r.Helper()
	raised, err := r.store.Raise(r.Context(), []storage.Raise{{Shard: 1, Epoch: epoch}})
	if err != nil || !raised[0].OK {
		r.Fatalf("raise: %+v, %v", raised, err)
	}
}

func (r *rig) commit(key, value string) storage.Verdict {
	r.Helper()
	return r.store.Commit(r.Context(), []storage.Batch{{Shard: 1, Epoch: 1, Records: []storage.Record{
		{Key: []byte(key), Value: []byte(value)}, {Key: []byte(key + "+"), Value: []byte(value)},
	}}})[0]
}

// This method retries a commit until it is no longer refused.
func (r *rig) must(key, value string) {
	r.Helper()
	v := r.commit(key, value)
	for v.Status == storage.Refused {
		runtime.Gosched()
		v = r.commit(key, value)
	}
	if v.Status != storage.Done {
		r.Fatalf("commit: %+v", v)
	}
}

// get returns the value of key. Each of the rig's commits writes a second key with the
// same value, so the method also checks that the two keys still agree.
func (r *rig) get(s *embedded.Store, key string) string {
	r.Helper()
	var got [2]string
	err := s.Read(r.Context(), 1, [][]byte{[]byte(key), []byte(key + "+")}, func(i int, value []byte) { got[i] = string(value) })
	if err != nil || got[0] != got[1] {
		r.Fatalf("read %q: %q, %v", key, got, err)
	}
	return got[0]
}

func (r *rig) wantValue(key string, want ...string) {
	r.Helper()
	got := r.get(r.store, key)
	if slices.Contains(want, got) {
		return
	}
	r.Errorf("%q holds %q, want one of %q", key, got, want)
}

// This helper returns a rule that fails the first matching operation.
func once(op string, where func(string) bool, err error) func(string, string) error {
	var done atomic.Bool
	return func(o, path string) error {
		if o == op && where(path) && done.CompareAndSwap(false, true) {
			return err
		}
		return nil
	}
}

func (r *rig) afterPowerCut(hooks embedded.Hooks) *embedded.Store {
	r.Helper()
	o := embedded.Options{Dir: "/data", FS: r.disk.CrashClone(vfs.CrashCloneCfg{}), CacheBytes: 1 << 20}
	s, err := embedded.Open(r.Context(), o.WithHooks(hooks))
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { _ = s.Close(context.Background()) })
	return s
}

func TestFailedAppend(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]struct {
		op  string
		err error
	}{
		"sync": {"sync", errDisk}, "sync that lost pages": {"sync", faultfs.ErrLost},
		"write": {"write", errDisk}, "short write": {"write", faultfs.ErrShort}, "full": {"write", syscall.ENOSPC},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, embedded.Options{})
			r.must("a", "1")
			r.fs.set(once(fault.op, inJournal, fault.err))
			if v := r.commit("a", "2"); v.Status != storage.Unclear || !errors.Is(v.Err, embedded.ErrBroken) {
				t.Errorf("commit: %+v", v)
			}
			// The read blocks until the store has recovered.
			r.wantValue("a", "1", "2")
			after := r.get(r.store, "a")
			r.raise(2)
			if v := r.commit("a", "3"); v.Status != storage.Fenced {
				t.Errorf("commit of the old epoch: %+v", v)
			}
			r.fs.set(nil)
			if got := r.get(r.afterPowerCut(embedded.Hooks{}), "a"); got != after {
				t.Errorf("%q after the power cut, %q before", got, after)
			}
		})
	}
}

// lostPages makes a commit, loses the pages of the next append in a failed sync, and makes another
// commit. The helper then cuts the power and returns the value that is on disk for the last
// commit's key.
func lostPages(t *testing.T, hooks embedded.Hooks) string {
	t.Helper()
	r := newRig(t, embedded.Options{}.WithHooks(hooks))
	r.must("a", "1")
	r.fs.set(once("sync", inJournal, faultfs.ErrLost))
	if v := r.commit("b", "1"); v.Status != storage.Unclear {
		t.Errorf("commit: %+v", v)
	}
	r.must("c", "1")
	s := r.afterPowerCut(hooks)
	if got := r.get(s, "a"); got != "1" {
		t.Errorf("a is %q", got)
	}
	return r.get(s, "c")
}

func TestLostPages(t *testing.T) {
	t.Parallel()
	if got := lostPages(t, embedded.Hooks{}); got != "1" {
		t.Errorf("acknowledged after a failed sync, lost with the power: %q", got)
	}
	if got := lostPages(t, embedded.Hooks{KeepOldTail: true}); got == "1" {
		t.Error("going on with the old file was not noticed")
	}
}

// TestHangingSync blocks a sync, and checks that readers see only the old value in the meantime.
func TestHangingSync(t *testing.T) {
	t.Parallel()
	seen := func(hooks embedded.Hooks) string {
		r := newRig(t, embedded.Options{}.WithHooks(hooks))
		r.must("a", "old")
		entered, leave := make(chan struct{}), make(chan struct{})
		r.fs.set(func(op, path string) error {
			if op == "sync" && inJournal(path) {
				close(entered)
				<-leave
				r.fs.set(nil)
			}
			return nil
		})
		var done sync.WaitGroup
		done.Go(func() { r.must("a", "new") })
		<-entered
		got := r.get(r.store, "a")
		n := 0
		if err := r.store.Scan(r.Context(), 0, nil, nil, func(_, _ []byte) bool { n++; return true }); err != nil || n != 0 {
			t.Errorf("scan beside a hanging sync: %d, %v", n, err)
		}
		ctx, cancel := context.WithCancel(r.Context())
		cancel()
		if _, err := r.store.Raise(ctx, []storage.Raise{{Shard: 2, Epoch: 1}}); !errors.Is(err, context.Canceled) {
			t.Errorf("raise beside a hanging sync: %v", err)
		}
		close(leave)
		done.Wait()
		r.wantValue("a", "new")
		return got
	}
	if got := seen(embedded.Hooks{}); got != "old" {
		t.Errorf("read %q beside a hanging sync", got)
	}
	if got := seen(embedded.Hooks{ShowBeforeSync: true}); got != "new" {
		t.Error("records shown before the sync were not noticed")
	}
}

func TestCloseDuringHangingSync(t *testing.T) {
	t.Parallel()
	r := newRig(t, embedded.Options{})
	entered, leave := make(chan struct{}), make(chan struct{})
	r.fs.set(func(op, path string) error {
		if op == "sync" && inJournal(path) {
			close(entered)
			<-leave
			r.fs.set(nil)
		}
		return nil
	})
	var done sync.WaitGroup
	done.Go(func() { r.commit("a", "1") })
	<-entered
	ctx, cancel := context.WithCancel(r.Context())
	cancel()
	if err := r.store.Close(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("close: %v", err)
	}
	close(leave)
	done.Wait()
}

// TestFullDisk checks the behavior when the free space is below the reserve: commits are refused
// before the journal is touched, reads continue, and commits resume automatically. The log and the
// metrics must report the full disk.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	set := metrics.NewSet()
	r := newRig(t, embedded.Options{MinFreeBytes: 1000, Logger: slog.New(slog.NewTextHandler(&log, nil)), Metrics: set})
	room := set.GetOrCreateGauge("quern_store_free_bytes", nil)
	r.must("a", "1")
	r.fs.usage.Store(&vfs.DiskUsage{AvailBytes: 1900})
	if n := room.Get(); n != 900 {
		t.Errorf("there is room for %v bytes, want 900", n)
	}
	r.fs.usage.Store(&vfs.DiskUsage{AvailBytes: 900})
	if n := room.Get(); n != 0 {
		t.Errorf("there is room for %v bytes on a full disk", n)
	}
	var touched atomic.Int64
	r.fs.set(func(_, path string) error {
		if inJournal(path) {
			touched.Add(1)
		}
		return nil
	})
	// The store may use a measurement of the free space that is up to 50 ms old.
	for v := r.commit("b", "0"); v.Status == storage.Done; v = r.commit("b", "0") {
		touched.Store(0)
	}
	touched.Store(0)
	v := r.commit("a", "2")
	if v.Status != storage.Refused || !errors.Is(v.Err, embedded.ErrDiskFull) {
		t.Errorf("commit on a full disk: %+v", v)
	}
	if touched.Load() != 0 {
		t.Errorf("the journal was touched %d times", touched.Load())
	}
	r.wantValue("a", "1")
	r.fs.usage.Store(&vfs.DiskUsage{AvailBytes: 1 << 30})
	for v = r.commit("a", "3"); errors.Is(v.Err, embedded.ErrDiskFull); v = r.commit("a", "3") {
	}
	if v.Status != storage.Done {
		t.Errorf("commit when there is room again: %+v", v)
	}
	r.wantValue("a", "3")
	if err := r.store.Close(t.Context()); err != nil {
		t.Error(err)
	}
	for _, line := range []string{"the disk is full", "disk space available again"} {
		if n := strings.Count(log.String(), line); n != 1 {
			t.Errorf("the log says %d times that %s:\n%s", n, line, log.String())
		}
	}
}

// TestNoSpaceToGrow checks a commit for which the journal cannot grow because the disk is full.
func TestNoSpaceToGrow(t *testing.T) {
	t.Parallel()
	r := newRig(t, embedded.Options{GrowBytes: 256, MinFreeBytes: -1})
	r.must("a", "1")
	full := errors.New("unset")
	r.fs.set(func(op, path string) error {
		// Fail every write that needs new blocks. The file is extended before frames are written,
		// so only the writes that extend the file need new blocks.
		if op == "write" && inJournal(path) {
			return full
		}
		return nil
	})
	full = syscall.ENOSPC
	// The rule cannot distinguish writing a frame from growing the file, so use a large frame, for
	// which the file must grow first.
	v := r.commit("b", strings.Repeat("x", 1000))
	if v.Status != storage.Refused || !errors.Is(v.Err, embedded.ErrDiskFull) {
		t.Errorf("commit: %+v", v)
	}
	r.wantValue("a", "1")
	r.wantValue("b", "")
	r.fs.set(nil)
	r.must("b", "2")
	if got := r.get(r.afterPowerCut(embedded.Hooks{}), "b"); got != "2" {
		t.Errorf("after the power cut: %q", got)
	}
}

func failingStates(t *testing.T, op string, where func(string) bool, err error) {
	t.Helper()
	r := newRig(t, embedded.Options{TailBytes: 1000, GrowBytes: 500})
	var hits atomic.Int64
	// Force one recovery, to reach the files that only opening the store touches.
	var commits atomic.Int64
	breakOnce := once("sync", func(path string) bool { return inJournal(path) && strings.HasSuffix(path, ".log") }, errDisk)
	r.fs.set(func(o, path string) error {
		if commits.Load() > 100 {
			if err := breakOnce(o, path); err != nil {
				return err
			}
		}
		// Inject three faults, with successful operations between them.
		if o == op && where(path) && hits.Add(1)%2 == 1 && hits.Load() < 6 {
			return err
		}
		return nil
	})
	want := map[string]string{}
	for i := 0; i < 3000 && (hits.Load() < 5 || i < 300); i++ {
		key, value := fmt.Sprint(i%50), fmt.Sprint(i)
		commits.Add(1)
		switch v := r.commit(key, value); v.Status {
		case storage.Done:
			want[key] = value
		case storage.Unclear:
			want[key] = r.get(r.store, key)
		case storage.Refused:
		case storage.Fenced:
			t.Fatal(v.Err)
		}
	}
	if hits.Load() == 0 {
		t.Error("the fault never happened")
	}
	r.fs.set(nil)
	r.must("last", "1")
	s := r.afterPowerCut(embedded.Hooks{})
	for key, value := range want {
		if got := r.get(r.store, key); got != value {
			t.Errorf("%q is %q, want %q", key, got, value)
		}
		if got := r.get(s, key); got != value {
			t.Errorf("%q is %q after the power cut, want %q", key, got, value)
		}
	}
}

// inJournal leaves out the record of the journal's end, whose failures affect no commit.
func inJournal(path string) bool {
	return strings.Contains(path, "/journal/") && !strings.Contains(path, "/journal/END")
}
