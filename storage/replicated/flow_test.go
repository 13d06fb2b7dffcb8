package replicated

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/storage"
)

// TestWindowFull fills the window of appends to a follower that cannot acknowledge the appends.
// The follower must catch up afterwards, so that the group survives the loss of the third replica.
func TestWindowFull(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(g *trio, leader, follower int){
		"acknowledgements are lost": func(g *trio, leader, follower int) {
			g.network.sever(g.id(follower), g.id(leader), true)
			g.write(leader, 20)
			pass(600 * time.Millisecond)
			g.network.sever(g.id(follower), g.id(leader), false)
		},
		"the follower drops appends": func(g *trio, leader, follower int) {
			resume := g.stall(follower)
			g.write(leader, 1)
			pass(5 * time.Second)
			g.write(leader, 20)
			resume()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{Limits: Limits{InflightMessages: 8}})
				leader, follower, third := g.roles()
				g.raise(leader, 1, 1)
				pass(time.Second)
				interrupt(g, leader, follower)
				pass(2 * time.Second)
				if got, want := g.disks[follower].Applied(), g.disks[leader].Applied(); got != want {
					t.Errorf("the follower has applied %d entries of %d", got, want)
				}
				if err := g.stores[third].Close(t.Context()); err != nil {
					t.Error(err)
				}
				g.write(leader, 1)
			})
		})
	}
}

// TestLastAppendLost loses the last append before the group becomes idle. The window is not full, and no later
// entry reveals the gap.
func TestLastAppendLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startTrio(t, Options{})
		leader, follower, _ := g.roles()
		g.raise(leader, 1, 1)
		pass(time.Second)
		group := g.stores[leader].group
		send := group.send
		group.do(func(*core) {
			group.send = func(m *raftpb.Message) {
				if m.GetTo() == g.id(follower) && len(m.GetEntries()) > 0 {
					group.send = send
					return
				}
				send(m)
			}
		})
		g.write(leader, 1)
		pass(time.Second)
		if got, want := g.disks[follower].Applied(), g.disks[leader].Applied(); got != want {
			t.Errorf("the follower has applied %d entries of %d", got, want)
		}
	})
}

// TestSlowElection kills the leader of a group whose syncs take longer than the delay between two
// campaigns.
func TestSlowElection(t *testing.T) {
	t.Parallel()
	for _, sync := range []time.Duration{550 * time.Millisecond, 700 * time.Millisecond, 1400 * time.Millisecond} {
		t.Run(sync.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := startTrio(t, Options{Patience: 30 * time.Second})
				leader, follower, _ := g.roles()
				g.raise(follower, 1, 1)
				pass(time.Second)
				for _, d := range g.disks {
					d.syncTime.Store(int64(sync))
				}
				g.stores[leader].group.stop(ErrClosed)
				if err := g.stores[leader].Close(t.Context()); err != nil {
					t.Error(err)
				}
				g.write(follower, 1)
			})
		})
	}
}

// TestWaking lets a follower that has missed much of the log respond to many heartbeats in a
// burst, as a process does after being suspended. For each response, raft reads entries from the
// log to build an append. The leader sends no heartbeats in the meantime, so the reads must be
// limited.
func TestWaking(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var read atomic.Int64
		g := startDirs(t, Options{}, [3]Limits{{TailBytes: 2 << 20}, {TailBytes: 2 << 20}, {TailBytes: 2 << 20}},
			func(d disk) disk { return countedDisk{d, &read} })
		leader, sleeper, _ := g.roles()
		g.raise(leader, 1, 1)
		pass(time.Second)
		g.network.cut(g.id(sleeper), true)
		pass(time.Second)
		for range 12 {
			if v := g.commit(leader, 1, 1, "k", string(make([]byte, 512<<10))); v.Status != storage.Done {
				t.Fatal(v)
			}
		}
		pass(time.Second)
		inOneStep, _ := ask(g.stores[leader].group, func(c *core) int64 {
			read.Store(0)
			for range maxInflightMessages {
				c.step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: new(g.id(sleeper)), To: &c.self, Term: new(c.term)})
			}
			return read.Load()
		})
		if most := int64(catchUpBytes + messageBytes); inOneStep == 0 || inOneStep > most {
			t.Errorf("the leader read %d bytes of its log between two looks at the clock, want 1 to %d", inOneStep, most)
		}
		g.network.cut(g.id(sleeper), false)
		if err := g.stores[sleeper].Ready(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// countedDisk counts the bytes that are read from its log.
type countedDisk struct {
	disk
	read *atomic.Int64
}

func (d countedDisk) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	entries, err := d.disk.Entries(lo, hi, maxSize)
	for _, e := range entries {
		d.read.Add(int64(len(e.GetData())))
	}
	return entries, err
}

// TestSlowClose checks that a replica can send while a connection is slow to close, as a TLS
// connection is if its peer reads nothing.
func TestSlowClose(t *testing.T) {
	t.Parallel()
	o := Options{}.withDefaults()
	tr := newTransport(identity{}, nil, &o)
	near, far := net.Pipe()
	defer far.Close()
	free := false
	conn := closingConn{near, func() {
		if free = tr.mu.TryLock(); free {
			tr.mu.Unlock()
		}
	}}
	tr.keep(&conn)
	tr.close(&conn)
	if !free {
		t.Error("the connection is closed under the lock that raft's goroutine needs to send")
	}
}

type closingConn struct {
	net.Conn
	closing func()
}

func (c *closingConn) Close() error {
	c.closing()
	return c.Conn.Close()
}
