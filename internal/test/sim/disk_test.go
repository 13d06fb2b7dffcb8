package sim_test

import (
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
)

const (
	diskSize    = 1 << 30
	diskReserve = 16 << 20
	// keepAll is the percentage of unsynced writes that survive if a process crashes but its
	// machine does not.
	keepAll = 100
)

// A disk is a machine's disk and its active faults.
type disk struct {
	syncTime time.Duration

	slowBy      atomic.Int64 // extra time for each write to the Raft log
	applyStalls atomic.Int32 // while positive, no Raft entry is applied
	nearlyFull  atomic.Int32 // while positive, free space is below diskReserve
	full        atomic.Int32 // while positive, writes fail
	failingSync atomic.Int32 // while positive, syncs fail and lose their pages
	// While this is positive, the embedded store rejects some commits, and leaves others unclear.
	failingCommits atomic.Int32
	// damaged is set from the damage of a file until the cluster has recovered.
	damaged atomic.Bool

	mu    sync.Mutex // guards the fields below
	dice  dice
	files *vfs.MemFS
}

// A mount is one process's view of a disk. After a crash, the disk continues with a copy of the
// files, so the crashed process can no longer change the disk.
type mount struct {
	fs    vfs.FS
	files *vfs.MemFS
	// The first field counts down the modifying operations. The function in the second field is
	// called just before the operation that brings the count to zero.
	fuse   atomic.Int64
	trap   atomic.Pointer[func()]
	failed atomic.Bool
}

func newDisk(d dice, syncTime time.Duration) *disk { return &disk{dice: d, syncTime: syncTime} }

// replace swaps in an empty disk.
func (d *disk) replace() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files = vfs.NewCrashableMem()
}

func (d *disk) mount() *mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := &mount{files: d.files}
	m.fs = faultfs.Wrap(sizedFS{d.files, d, m}, func(op, _ string) error {
		if m.fuse.Add(-1) == 0 {
			(*m.trap.Load())()
		}
		var err error
		switch {
		case d.full.Load() > 0 && (op == "write" || op == "allocate" || op == "create"):
			err = syscall.ENOSPC
		case d.failingSync.Load() > 0 && op == "sync":
			err = faultfs.ErrLost
		}
		if err != nil {
			m.failed.Store(true)
		}
		return err
	})
	return m
}

// crash detaches a process from the disk, and keeps the given percentage of the process's
// unsynced writes.
func (d *disk) crash(of *mount, unsyncedPercent int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files = of.files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsyncedPercent, RNG: d.dice.Rand})
}

// saveTime returns a random duration for the next write to the Raft log or the journal.
func (d *disk) saveTime() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.syncTime/2 + time.Duration(d.dice.Int64N(int64(d.syncTime))+d.slowBy.Load())
}

// hiccup returns a random delay for the store stage that the plan has chosen to be slow. The
// delay is usually zero.
func (d *disk) hiccup() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return oneOf(d.dice, 0, 0, 0, 0, d.dice.upTo(15*time.Second))
}

// This method arranges for the given function to be called just before the nth modifying operation
// from now.
func (m *mount) after(n int, trap func()) {
	m.trap.Store(&trap)
	m.fuse.Store(int64(n))
}

// hasFailed reports whether the process has encountered a disk fault.
func (m *mount) hasFailed() bool { return m.failed.Load() }

// sizedFS makes an in-memory file system report the simulated disk's free space.
type sizedFS struct {
	vfs.FS

	disk  *disk
	mount *mount
}

func (s sizedFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	free := uint64(diskSize / 2)
	switch {
	case s.disk.full.Load() > 0:
		free = 0
	case s.disk.nearlyFull.Load() > 0:
		free = diskReserve * 3 / 4
	}
	if free < diskReserve {
		s.mount.failed.Store(true)
	}
	return vfs.DiskUsage{AvailBytes: free, TotalBytes: diskSize, UsedBytes: diskSize - free}, nil
}
