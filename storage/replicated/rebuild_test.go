//go:build !race || system

// These tests take minutes with the race detector, so only the long tier runs them with it.

package replicated

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
)

const rebuildValue, rebuildKeep = 16 << 10, 128 << 10

// A rebuild is a group on disks of a limited size. Its third replica has missed more than the log keeps, and
// is behind a link that the test controls.
type rebuild struct {
	*trio

	fs    [3]vfs.FS
	noise *rand.ChaCha8
	// rate is the speed of the link in bytes a second, or 0 for no limit. It carries no images while blocked is set.
	rate    atomic.Int64
	blocked atomic.Bool
	// breaks is the number of writes after which an image's connection breaks.
	breaks atomic.Int64
	// applyTime delays each batch of entries on the third replica.
	applyTime atomic.Int64
	carried   atomic.Int64 // the bytes of images
}

// laggard is the index of the third replica.
const laggard = 2

// startRebuild writes the given number of values to all replicas, and leaves the third one disconnected.
func startRebuild(t *testing.T, values int, sizes [3]int64) *rebuild {
	t.Helper()
	g := &rebuild{trio: &trio{T: t, network: newNetwork()}, noise: rand.NewChaCha8([32]byte{})}
	for i := range g.fs {
		id := uint64(i) + 1
		g.fs[i] = faultfs.NewSmallDisk(sizes[i])
		if sizes[i] == 0 {
			large := &roomFS{FS: vfs.NewMem()}
			large.free.Store(1 << 40)
			g.fs[i] = large
		}
		o := Options{Dir: "/data", FS: g.fs[i], MinFreeBytes: 512 << 10, Logger: logger(), Patience: time.Minute, Limits: Limits{
			TailBytes: 128 << 10, LogKeepBytes: rebuildKeep, InflightBytes: 128 << 10, ApplyBytes: 1, CacheBytes: 1 << 20,
		}}
		o.Dial = func(_ context.Context, to uint64) (net.Conn, error) {
			conn, err := g.network.dial(id, to)
			if err != nil || to != laggard+1 {
				return conn, err
			}
			closed := make(chan struct{})
			return &rebuildConn{Conn: conn, g: g, closed: closed, close: sync.OnceFunc(func() { close(closed) })}, nil
		}
		o.Before = func(s Stage) {
			if i == laggard && s == StageApply {
				pass(time.Duration(g.applyTime.Load()))
			}
		}
		if err := Create(o, id, Founding{Cluster: [16]byte{1}, Shards: 4, Founders: []uint64{1, 2, 3}}); err != nil {
			t.Fatal(err)
		}
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		g.network.add(s)
		g.stores = append(g.stores, s)
	}
	t.Cleanup(func() {
		g.close()
		pass(time.Minute) // a replaced Pebble instance ends in the background
	})
	g.raise(0, 1, 1)
	for i := range values {
		g.put(fmt.Sprintf("%05d", i))
	}
	pass(time.Second)
	g.network.cut(laggard+1, true)
	pass(3 * time.Second)
	g.traffic(32, 0)
	return g
}

// roomy stands for disks without a limit.
var roomy [3]int64

type rebuildConn struct {
	net.Conn

	g       *rebuild
	carries byte
	closed  chan struct{}
	close   func()
}

func (c *rebuildConn) Close() error {
	c.close()
	return c.Conn.Close()
}

func (c *rebuildConn) Write(b []byte) (int, error) {
	if c.carries == 0 {
		c.carries = b[9]
	}
	if rate := c.g.rate.Load(); rate > 0 {
		wake.After(time.Duration(len(b))*time.Second/time.Duration(rate), c.closed)
	}
	if c.carries == carriesImage {
		for len(b) > 1000 && c.g.blocked.Load() && wake.After(time.Second, c.closed) {
		}
		c.g.carried.Add(int64(len(b)))
		if c.g.breaks.Add(-1) == 0 {
			defer c.Close()
		}
	}
	return c.Conn.Write(b)
}

func (g *rebuild) put(key string) {
	g.Helper()
	value := make([]byte, rebuildValue)
	_, _ = g.noise.Read(value)
	if v := g.commit(0, 1, 1, key, string(value)); v.Status != storage.Done {
		g.Fatal(v)
	}
	synctest.Wait()
}

// traffic makes the log grow, but not the data.
func (g *rebuild) traffic(commits int, interval time.Duration) {
	g.Helper()
	for range commits {
		g.put("busy")
		pass(interval)
	}
}

func (g *rebuild) log(i int) *entryLog { return g.stores[i].disk.(*dirDisk).log }

// reconnect lets the transfer begin.
func (g *rebuild) reconnect() {
	g.network.cut(laggard+1, false)
	pass(time.Second)
}

// finish writes 32 KiB a second until the third replica has caught up, and calls each before every write.
func (g *rebuild) finish(each func()) {
	g.Helper()
	for n := 0; g.stores[laggard].disk.Applied()+1 < g.stores[0].disk.Applied(); n++ {
		if n == 600 {
			g.Fatalf("the replica does not catch up: %+v", g.stores[laggard].Progress())
		}
		each()
		g.traffic(1, 500*time.Millisecond)
	}
	pass(3 * time.Second)
	g.wantShortLogs()
	if g.audit(0).Digest != g.audit(laggard).Digest {
		g.Error("the copies differ")
	}
}

func (g *rebuild) wantShortLogs() {
	g.Helper()
	for i := range laggard {
		if size := g.log(i).bytes(); size > 4*rebuildKeep { // two files, each of which has grown once
			g.Errorf("replica %d still has %d bytes of log", i, size)
		}
	}
}

func (g *rebuild) wantObstacle(text string) {
	g.Helper()
	if p := g.stores[laggard].Progress(); !strings.Contains(fmt.Sprint(p.Obstacle), text) {
		g.Errorf("the progress is %+v, want an obstacle with %q", p, text)
	}
}

func (g *rebuild) receiving() *reception {
	t := g.stores[laggard].others
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reception
}

// TestRebuildUnderWrites copies several windows at twice the speed of the writes. The copy and the catching up
// each take longer than any timeout, and need many times the usual log.
func TestRebuildUnderWrites(t *testing.T) {
	t.Parallel()
	const values = 540
	synctest.Test(t, func(t *testing.T) {
		g := startRebuild(t, values, roomy)
		g.rate.Store(64 << 10)
		g.reconnect()
		var copied, behind bool
		g.finish(func() {
			p := g.stores[laggard].Progress()
			copied = copied || (p.Copying && p.Copied > 0 && p.Copied < p.Size)
			behind = behind || (!p.Copying && p.Behind > 20)
			if p.Obstacle != nil {
				t.Fatal(p.Obstacle)
			}
		})
		if n := g.carried.Load(); n > (values+10)*rebuildValue || !copied || !behind {
			t.Errorf("%d bytes were sent; progress of the copy: %t, of the log: %t", n, copied, behind)
		}
	})
}

// TestRebuildUnderFaults disturbs a rebuild at random. Only a restart may make the copy start over.
func TestRebuildUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, tier.Size(4, 100)) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 3))
			g := startRebuild(t, 100+rng.IntN(50), roomy)
			g.rate.Store(128 << 10)
			g.reconnect()
			first, restarted, faults := g.receiving(), false, 12
			g.finish(func() {
				if faults == 0 || rng.IntN(3) > 0 {
					return
				}
				faults--
				switch n := rng.IntN(10); {
				case n < 6:
					g.breaks.Store(1 + rng.Int64N(4))
				case n < 8:
					g.network.stall(laggard+1, true)
					g.traffic(rng.IntN(15), time.Second)
					g.network.stall(laggard+1, false)
				case n == 8:
					g.network.cut(laggard+1, true)
					g.traffic(rng.IntN(15), time.Second)
					g.network.cut(laggard+1, false)
				case seed%3 == 0:
					i := rng.IntN(3)
					s, err := g.stores[i].Reopen(t.Context())
					if err != nil {
						t.Fatal(err)
					}
					g.network.add(s)
					g.stores[i], restarted = s, true
					pass(3 * time.Second)
				}
			})
			if !restarted && g.receiving() != first {
				t.Error("the copy has started over")
			}
		})
	}
}

// TestElectionDuringCopy checks that the next leader has the log for its predecessor's snapshot.
func TestElectionDuringCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startRebuild(t, 100, roomy)
		g.rate.Store(128 << 10)
		g.reconnect()
		first := g.receiving()
		g.traffic(40, 0)
		ask(g.stores[g.leader()].group, (*core).resign)
		g.traffic(40, 100*time.Millisecond)
		g.finish(func() {})
		if g.receiving() != first {
			t.Error("the copy has started over")
		}
	})
}

// TestStalledCopyLeavesRoom writes more than the disks can hold while a transfer is blocked.
func TestStalledCopyLeavesRoom(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startRebuild(t, 20, [3]int64{4 << 20, 4 << 20, 0})
		g.blocked.Store(true)
		g.reconnect()
		for range 300 {
			g.traffic(1, 20*time.Millisecond)
			if g.stores[0].Room() == 0 || g.stores[1].Room() == 0 {
				t.Fatal("a disk is full")
			}
		}
		g.wantObstacle("leader")
		g.blocked.Store(false)
		g.finish(func() {})
	})
}

// TestReceiverVanishes checks that the log shrinks again, without further writes.
func TestReceiverVanishes(t *testing.T) {
	t.Parallel()
	for _, copied := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			g := startRebuild(t, 20, roomy)
			g.rate.Store(64 << 10)
			g.reconnect()
			g.traffic(100, 0)
			for copied && g.stores[laggard].Progress().Copying {
				pass(time.Second)
			}
			g.network.cut(laggard+1, true)
			pass(fillPatience / 2)
			if size := g.log(0).bytes(); size < 50*rebuildValue {
				t.Errorf("only %d bytes of log are held", size)
			}
			pass(fillPatience)
			g.wantShortLogs()
			if names, _ := g.fs[laggard].List("/data"); slices.Contains(names, arrivingDir) {
				t.Error("the receiver has kept a part of the snapshot")
			}
		})
	}
}

// TestCatchingUpTakesLittleMemory sends a long log to a replica that saves it faster than it applies it.
func TestCatchingUpTakesLittleMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startRebuild(t, 20, roomy)
		g.blocked.Store(true)
		g.reconnect()
		g.traffic(200, 0)
		g.applyTime.Store(int64(50 * time.Millisecond))
		g.blocked.Store(false)
		g.finish(func() {
			l := g.log(laggard)
			l.mu.Lock()
			defer l.mu.Unlock()
			if l.recentSize > 1<<20 {
				t.Fatalf("%d bytes of entries are in memory", l.recentSize)
			}
		})
	})
}

// TestCrowdedDisk checks that a replica gives up its data only if that helps, and if no majority needs it.
func TestCrowdedDisk(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T) *rebuild {
		t.Helper()
		return startRebuild(t, 250, [3]int64{0, 0, 8 << 20})
	}
	keeps := func(g *rebuild, obstacle string) {
		g.Helper()
		g.reconnect()
		pass(5 * time.Second)
		g.wantObstacle(obstacle)
		if isClosed(g.stores[laggard].Stopped()) {
			g.Fatal(g.stores[laggard].Failing())
		}
	}
	synctest.Test(t, func(t *testing.T) {
		g := start(t)
		g.network.cut(2, true)
		pass(3 * time.Second)
		keeps(g, "until a majority can commit")
		g.network.cut(2, false)
		pass(2 * maxFillPause)
		if err := g.stores[laggard].Failing(); !errors.Is(err, ErrCrowded) {
			t.Errorf("got %v, want ErrCrowded", err)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		g := start(t)
		for i := range 300 {
			g.put(fmt.Sprintf("more%05d", i))
		}
		keeps(g, errNoRoom.Error()+": it takes")
	})
}

// TestRenewCutOff cuts the power before each file operation of a renewal. The old id must never come without
// the old data.
func TestRenewCutOff(t *testing.T) {
	t.Parallel()
	h := newDirHardware(t, rigID, rigID.member)
	var mu sync.Mutex
	var cuts []*vfs.MemFS
	o := h.options()
	o.fs = faultfs.Wrap(h.fs, func(_, _ string) error {
		mu.Lock()
		defer mu.Unlock()
		cuts = append(cuts, h.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: h.rng}))
		return nil
	})
	if err := o.renew(99); err != nil {
		t.Fatal(err)
	}
	d, err := openDir(o)
	if err != nil {
		t.Fatal(err)
	}
	_ = d.Close()
	for n, cut := range cuts {
		d := (&dirHardware{fs: cut}).open(t)
		if (d.Identity() == rigID) != (d.Applied() == 1) {
			t.Errorf("cut %d: replica %d has applied %d entries", n, d.Identity().member, d.Applied())
		}
		_ = d.Close()
	}
}

// TestLateSnapshotKeepsTheHold starts a transfer that raft has asked for before an earlier snapshot was installed.
func TestLateSnapshotKeepsTheHold(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startRebuild(t, 20, roomy)
		g.rate.Store(128 << 10)
		g.reconnect()
		first := g.receiving()
		g.traffic(200, 0)
		for g.stores[laggard].disk.Applied() <= first.index() {
			pass(time.Second)
		}
		leader := g.leader()
		g.stores[leader].others.fill(first.message)
		pass(500 * time.Millisecond)
		if kept, last := g.log(leader).firstIndex(), g.log(laggard).lastIndex(); kept > last+1 {
			t.Errorf("the leader's log starts at %d, but the replica's ends at %d", kept, last)
		}
		g.finish(func() {})
		if g.receiving() != first {
			t.Error("the copy has started over")
		}
	})
}

// TestRestartEndsTheHold checks that a held log shrinks after a restart, without further writes.
func TestRestartEndsTheHold(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startRebuild(t, 20, roomy)
		g.blocked.Store(true)
		g.reconnect()
		g.traffic(100, 0)
		g.network.cut(laggard+1, true)
		for i := range laggard {
			if _, err := g.stores[i].disk.(*dirDisk).checkpoint(t.Context()); err != nil { // so that none follows the restart
				t.Fatal(err)
			}
			s, err := g.stores[i].Reopen(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			g.network.add(s)
			g.stores[i] = s
		}
		pass(fillPatience + time.Second)
		for i := range laggard {
			if size := g.log(i).bytes(); size > readerFactor*rebuildKeep || size < 2*rebuildKeep {
				t.Errorf("replica %d has %d bytes of log, want what a reader of the log may need", i, size)
			}
		}
	})
}
