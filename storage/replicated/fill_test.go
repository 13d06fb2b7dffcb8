package replicated

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// plantedDisk is a disk that lets a test count, delay or fail its calls. All replicas share the
// hooks.
type plantedDisk struct {
	disk
	*plants
}

type plants struct {
	images atomic.Int64
	// noRoom makes Receive fail, and installTime delays Install.
	noRoom      atomic.Bool
	installTime atomic.Int64
	// The replica with the id stuckMember cannot apply the entry stuckEntry.
	stuckMember, stuckEntry atomic.Uint64
}

func (p *plants) wrap(d disk) disk { return plantedDisk{d, p} }

func (d plantedDisk) Image() (image, error) {
	d.images.Add(1)
	return d.disk.Image()
}

func (d plantedDisk) Receive(ctx context.Context, meta *raftpb.SnapshotMetadata, r io.Reader) (received, error) {
	if d.noRoom.Load() {
		return nil, errors.New("planted: no room")
	}
	return d.disk.Receive(ctx, meta, r)
}

func (d plantedDisk) Install(image received) error {
	pass(time.Duration(d.installTime.Load()))
	return d.disk.Install(image)
}

func (d plantedDisk) Apply(index, term uint64, e *effects) error {
	if d.Identity().member == d.stuckMember.Load() && index == d.stuckEntry.Load() {
		return errors.New("planted: checkpoints fail")
	}
	return d.disk.Apply(index, term, e)
}

// shortLog has limits at which each checkpoint drops as much of the log as possible.
var shortLog = Limits{TailBytes: 100, LogFileBytes: 1, LogKeepBytes: 1}

// TestImageFails checks that a leader backs off between failed snapshot transfers, and that the
// replica catches up once a transfer succeeds.
func TestImageFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var p plants
		g := startDirs(t, Options{Patience: time.Minute}, [3]Limits{shortLog, shortLog, shortLog}, p.wrap)
		leader, late, _ := g.roles()
		g.raise(leader, 1, 1)
		g.network.cut(g.id(late), true)
		g.write(leader, 20)
		p.noRoom.Store(true)
		g.network.cut(g.id(late), false)
		pass(12 * time.Second)
		if n := p.images.Load(); n < 2 || n > 6 {
			t.Errorf("the leader took %d images in 12 s, want 2 to 6", n)
		}
		p.noRoom.Store(false)
		if err := g.stores[late].Ready(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// TestLogKeptAfterImage commits while a replica installs a snapshot. The leader's log must keep
// the entries of those commits, or the replica would need one snapshot after another.
func TestLogKeptAfterImage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var p plants
		limits := Limits{TailBytes: 100, LogFileBytes: 1, LogKeepBytes: 16 << 10}
		g := startDirs(t, Options{}, [3]Limits{limits, limits, limits}, p.wrap)
		leader, late, _ := g.roles()
		g.raise(leader, 1, 1)
		// outrun commits until the leader's log has dropped its current last entry, but at most n
		// times.
		outrun := func(n int) (commits int) {
			d := g.stores[leader].disk
			for last := d.Applied(); commits < n; commits++ {
				if first, _ := d.FirstIndex(); first > last+1 {
					break
				}
				g.write(leader, 1)
			}
			return commits
		}
		g.network.cut(g.id(late), true)
		kept := outrun(1000)
		p.installTime.Store(int64(time.Second))
		g.network.cut(g.id(late), false)
		pass(500 * time.Millisecond)
		g.network.sever(g.id(leader), g.id(late), true)
		outrun(2 * kept)
		g.network.sever(g.id(leader), g.id(late), false)
		if err := g.stores[late].Ready(t.Context()); err != nil || p.images.Load() != 1 {
			t.Errorf("the member needed %d images: %v", p.images.Load(), err)
		}

		pass(time.Second)
		g.write(leader, 10)
		if n := outrun(2 * kept); n == 2*kept {
			t.Error("the log is still held")
		}
	})
}

// TestCutBehindRaft makes a checkpoint end in the middle of a batch of entries that are applied
// together. Raft considers none of those entries applied yet, and reads the entries again before
// it campaigns.
func TestCutBehindRaft(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var p plants
		limits := shortLog
		limits.TailBytes, limits.AppendBytes = 1, 1
		g := startDirs(t, Options{}, [3]Limits{limits, limits, limits}, p.wrap)
		leader, follower, _ := g.roles()
		g.raise(leader, 1, 1)
		pass(time.Second)

		// The follower saves each entry in a separate file, and learns only later that the entries
		// are committed.
		group, known := g.stores[leader].group, g.stores[leader].disk.Applied()
		send := group.send
		group.do(func(*core) {
			group.send = func(m *raftpb.Message) {
				if m.GetTo() == g.id(follower) {
					m.Commit = new(min(m.GetCommit(), known))
				}
				send(m)
			}
		})
		g.write(leader, 10)
		p.stuckMember.Store(g.id(follower))
		p.stuckEntry.Store(known + 8)
		group.do(func(*core) { group.send = send })
		pass(time.Second)
		g.network.cut(g.id(follower), true)
		pass(3 * time.Second)
		if err := g.stores[follower].Failing(); errors.Is(err, ErrStopped) {
			t.Error(err)
		}
		p.stuckMember.Store(0)
		g.network.cut(g.id(follower), false)
		g.write(leader, 10)
		pass(3 * time.Second)
		g.write(leader, 10)
		if first, _ := g.stores[follower].disk.FirstIndex(); first < known+8 {
			t.Errorf("the log still begins at %d", first)
		}
	})
}
