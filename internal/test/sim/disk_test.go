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
	// keepAll is the percentage of unsynced writes that survives if only the process crashes, not its machine.
	keepAll = 100
)

// disk is a machine's disk, with the faults that are in force on it.
type disk struct {
	syncTime time.Duration

	slowBy      atomic.Int64 // a time that is added to each write of the log
	applyStalls atomic.Int32 // while above zero, no entry is applied
	nearlyFull  atomic.Int32 // while above zero, less than the reserve is free
	full        atomic.Int32 // while above zero, writes fail
	failingSync atomic.Int32 // while above zero, syncs fail and lose their pages

	mu    sync.Mutex // guards what follows
	dice  dice
	files *vfs.MemFS
}

// mount is a disk as one process sees it. After a crash the disk goes on with a copy.
type mount struct {
	fs    vfs.FS
	files *vfs.MemFS
	// trap is called in place of the operation on which fuse reaches zero.
	fuse   atomic.Int64
	trap   atomic.Pointer[func()]
	failed atomic.Bool
}

func newDisk(d dice, syncTime time.Duration) *disk { return &disk{dice: d, syncTime: syncTime} }

// replace puts in an empty disk.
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

// crash separates the disk from a process, and keeps so many percent of the writes that were not synced.
func (d *disk) crash(of *mount, unsyncedPercent int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.files = of.files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsyncedPercent, RNG: d.dice.Rand})
}

// saveTime returns how long the next write of the log takes.
func (d *disk) saveTime() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.syncTime/2 + time.Duration(d.dice.Int64N(int64(d.syncTime))+d.slowBy.Load())
}

// hiccup returns how long the slow step takes this time. Mostly that is no time at all.
func (d *disk) hiccup() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return oneOf(d.dice, 0, 0, 0, 0, d.dice.upTo(15*time.Second))
}

// after calls trap just before the n-th operation from now that changes the disk.
func (m *mount) after(n int, trap func()) {
	m.trap.Store(&trap)
	m.fuse.Store(int64(n))
}

// hasFailed reports whether the process has met a fault of the disk.
func (m *mount) hasFailed() bool { return m.failed.Load() }

// sizedFS gives a file system in memory the free space of its disk.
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
