package sim_test

import (
	"cmp"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// This file has the target of a continuous backup, and its faults.

// shortLog is the least log that a replica keeps for other replicas in a plan with continuous backup.
const shortLog = 512 << 10

// continuity holds the settings of a plan with continuous backup.
type continuity struct {
	every time.Duration // of the scheduled backups; 0 means no schedule
	keep  int
	// keepsLog is true if the nodes have no reason to drop any log that they have not shipped.
	keepsLog bool
	// outlasts is how long the fault loseTarget goes on after the load has stopped.
	outlasts time.Duration
}

var (
	targetFaults = []*fault{
		{"target down", func(s strike) bool { return s.breakTarget(func(l *targetLink) *atomic.Int32 { return &l.down }) }},
		{"target hangs", func(s strike) bool { return s.breakTarget(func(l *targetLink) *atomic.Int32 { return &l.hangs }) }},
		{"flaky target", func(s strike) bool { return s.breakTarget(func(l *targetLink) *atomic.Int32 { return &l.flaky }) }},
	}
	loseTarget = fault{"target down for long", func(s strike) bool { return !s.target.lost.Swap(true) }}
	copyTarget = fault{"copy of the target", strike.copyTarget}

	// logDroppers names the faults after which a replica may lack a part of the log.
	logDroppers = []string{"full disk", "failing syncs", "new disks", "resize"}
)

// withContinuousBackup returns the plan with continuous backup, and with faults of its target in the first
// phase, which has the given length.
func (p plan) withContinuousBackup(length time.Duration) plan {
	d := newDice(p.seed, 4)
	c := &continuity{keep: oneOf(d, 0, 0, 3), keepsLog: d.oneIn(2), outlasts: time.Hour}
	p.continuous = c
	if p.standalone == nil {
		c.every = 2 * backupEvery
		c.outlasts = 20 * time.Second
		// A replica that is rebuilt after damage has no log.
		c.keepsLog = c.keepsLog && !p.uses(damagedFiles) && !slices.ContainsFunc(slices.Concat(p.schedule, p.secondSchedule), func(e event) bool {
			return slices.Contains(logDroppers, e.kind.name)
		})
		// A replica keeps a few times this much for the shipper, which must be enough for some seconds of load.
		p.replica.LogKeepBytes = max(cmp.Or(p.replica.LogKeepBytes, 8<<20), shortLog)
		if c.keepsLog {
			p.replica.LogKeepBytes = 64 << 20
		}
	}
	add := func(n int, kinds ...*fault) {
		for range n {
			p.schedule = append(p.schedule, event{
				at: d.upTo(length * 3 / 4), lasts: length/8 + d.upTo(length/2), kind: oneOf(d, kinds...),
				node: d.IntN(60), variant: d.IntN(1 << 10),
			})
		}
	}
	add(1+d.IntN(3), targetFaults...)
	add(d.IntN(3), &takeBackup)
	add(2, &copyTarget)
	if d.oneIn(3) {
		add(1, &loseTarget)
	}
	slices.SortFunc(p.schedule, byTime)
	return p
}

// A target is a file server, which all machines have mounted at backupDir. It loses no data.
type target struct {
	files *vfs.MemFS
	lost  atomic.Bool // no machine reaches the server

	mu     sync.Mutex // guards the fields below
	dice   dice
	holder *process // has the lock of the directory, unless it is nil or dead
	writer *process // has last written to the log
}

// targetLink holds the active faults between a machine and the target.
type targetLink struct {
	down  atomic.Int32 // while positive, all operations fail
	hangs atomic.Int32 // while positive, renames wait, so that a segment appears long after it was written
	flaky atomic.Int32 // while positive, some operations fail, including those after a rename
}

// newTarget returns nil unless the plan has continuous backup.
func newTarget(p plan) *target {
	if p.continuous == nil {
		return nil
	}
	return &target{files: vfs.NewCrashableMem(), dice: newDice(p.seed, 5)}
}

// breakTarget enables a fault for all machines, or for the one that ships the log.
func (s strike) breakTarget(level func(*targetLink) *atomic.Int32) bool {
	s.target.mu.Lock()
	hit := s.machines
	if p := s.target.writer; p != nil && !s.chance(0, 3) {
		hit = []*machine{p.machine}
	}
	s.target.mu.Unlock()
	var heals []func()
	for _, m := range hit {
		level(&m.link).Add(1)
		heals = append(heals, func() { level(&m.link).Add(-1) })
	}
	return s.until(heals...)
}

// endTargetOutage lets the fault loseTarget run its course.
func (w *world) endTargetOutage() bool {
	if w.target != nil && w.target.lost.Load() {
		pass(w.continuous.outlasts)
		w.target.lost.Store(false)
		w.log.Info("the target is back")
	}
	return true
}

// copy returns the files that the target has at this moment.
func (t *target) copy() (*vfs.MemFS, error) {
	t.mu.Lock()
	frozen := t.files.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keepAll, RNG: t.dice.Rand})
	t.mu.Unlock()
	files := vfs.NewMem() // unlike a crashable file system, it does not copy a file for each sync
	_, err := vfs.Clone(frozen, files, backupDir, backupDir)
	return files, err
}

// admit decides the fate of an operation of a process.
func (t *target) admit(p *process, o errorfs.Op) error {
	for !p.dead.Load() && (p.paused.Load() > 0 || p.link.hangs.Load() > 0 && o.Kind == errorfs.OpRename) {
		pass(50 * time.Millisecond)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if p.dead.Load() || t.lost.Load() || p.link.down.Load() > 0 || p.link.flaky.Load() > 0 && t.dice.oneIn(10) {
		return &os.PathError{Op: "reach", Path: o.Path, Err: syscall.EIO}
	}
	if o.Kind == errorfs.OpCreate && strings.HasPrefix(o.Path, logDir) {
		t.writer = p
	}
	return nil
}

// lock takes the lock of the directory, which the death of a process releases.
func (t *target) lock(p *process) (io.Closer, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.holder != nil && !t.holder.dead.Load() {
		return nil, syscall.EAGAIN
	}
	t.holder = p
	return targetLock{t, p}, nil
}

type targetLock struct {
	target *target
	holder *process
}

func (l targetLock) Close() error {
	l.target.mu.Lock()
	defer l.target.mu.Unlock()
	if l.target.holder == l.holder {
		l.target.holder = nil
	}
	return nil
}

// mountedFS is the disk of a process, with the target at backupDir.
type mountedFS struct {
	vfs.FS

	remote  vfs.FS
	process *process
}

// mount adds the target to the file system of a process.
func (t *target) mount(p *process) {
	faults := errorfs.InjectorFunc(func(o errorfs.Op) error { return t.admit(p, o) })
	p.files.fs = mountedFS{FS: p.files.fs, remote: errorfs.Wrap(t.files, faults), process: p}
}

func inTarget(path string) bool { return strings.HasPrefix(path, backupDir) }

// of returns the file system that has a path.
func (m mountedFS) of(path string) vfs.FS {
	if inTarget(path) {
		return m.remote
	}
	return m.FS
}

func (m mountedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return m.of(name).Create(name, c)
}

func (m mountedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return m.of(name).Open(name, opts...)
}

func (m mountedFS) Link(from, to string) error {
	if inTarget(from) != inTarget(to) {
		return syscall.EXDEV
	}
	return m.of(to).Link(from, to)
}

func (m mountedFS) Lock(name string) (io.Closer, error) {
	if inTarget(name) {
		return m.process.world.target.lock(m.process)
	}
	return m.FS.Lock(name)
}

func (m mountedFS) OpenDir(name string) (vfs.File, error)       { return m.of(name).OpenDir(name) }
func (m mountedFS) Remove(name string) error                    { return m.of(name).Remove(name) }
func (m mountedFS) RemoveAll(name string) error                 { return m.of(name).RemoveAll(name) }
func (m mountedFS) Rename(from, to string) error                { return m.of(to).Rename(from, to) }
func (m mountedFS) MkdirAll(dir string, perm os.FileMode) error { return m.of(dir).MkdirAll(dir, perm) }
func (m mountedFS) List(dir string) ([]string, error)           { return m.of(dir).List(dir) }
func (m mountedFS) Stat(name string) (vfs.FileInfo, error)      { return m.of(name).Stat(name) }
func (m mountedFS) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	return m.of(dir).GetDiskUsage(dir)
}
