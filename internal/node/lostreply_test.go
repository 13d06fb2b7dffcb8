package node_test

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstream"
	"github.com/quern-io/quern/internal/test/rig/memnet"
)

// A lossyLink is a standalone node and one client, whose replies a test can lose.
type lossyLink struct {
	t       *testing.T
	disk    *vfs.MemFS // nil for the memory store
	node    *node.Node
	streams *faultstream.Network
	client  *client.Client
}

// overLossyLink runs a subtest for each interruption, in which the client has added 1 to its counter.
func overLossyLink(t *testing.T, durable bool, interruptions map[string]func(*lossyLink), test func(l *lossyLink, interrupt func())) {
	t.Helper()
	for name, interrupt := range interruptions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				l := &lossyLink{t: t, streams: faultstream.New(0, faultstream.Faults{})}
				if durable {
					l.disk = vfs.NewCrashableMem()
				}
				l.streams.Calm()
				defer l.streams.Close()
				l.start()
				defer l.stop()
				l.streams.Serve(l.node.ServeStream)
				var err error
				if l.client, err = hidden.Of[client.Client]().Over(t.Context(), l.streams.Open, client.Options{}); err != nil {
					t.Fatal(err)
				}
				defer l.client.Close()
				l.add(1)
				test(l, func() { interrupt(l) })
			})
		})
	}
}

func (l *lossyLink) start() {
	cfg := node.Config{Store: node.StoreMemory, Shards: 4, Listen: "127.0.0.1:7411", Logger: slog.New(slog.DiscardHandler)}
	env := node.Environment{Bind: memnet.New(0, 0).Host("127.0.0.1").Listen}
	if l.disk != nil {
		cfg.Store = node.StoreEmbedded
		cfg.DataDir = "/data"
		cfg.MinFreeBytes = -1
		env.FS = l.disk
	}
	var err error
	if l.node, err = node.OpenIn(l.t.Context(), cfg, env); err != nil {
		l.t.Fatal(err)
	}
}

func (l *lossyLink) stop() {
	if err := l.node.Close(l.t.Context()); err != nil {
		l.t.Error(err)
	}
}

// restartAfter stops the node for the given time.
func (l *lossyLink) restartAfter(downtime time.Duration) {
	l.stop()
	time.Sleep(downtime)
	l.start()
	l.streams.Serve(l.node.ServeStream)
}

func (l *lossyLink) cutPower() {
	synced := l.disk.CrashClone(vfs.CrashCloneCfg{RNG: rand.New(rand.NewPCG(1, 1))})
	l.stop()
	l.disk = synced
	l.start()
}

func (l *lossyLink) closeSessions() {
	for _, s := range l.streams.Sessions() {
		l.node.CloseSession(s.Shard, s.ID, func(uint64, error) {})
	}
	time.Sleep(time.Second)
}

func (l *lossyLink) add(want int64) {
	l.t.Helper()
	if got, err := l.client.Counter("k").Add(l.t.Context(), 1); err != nil || got != want {
		l.t.Errorf("the add got %d, %v; want %d", got, err, want)
	}
}

func (l *lossyLink) expect(want int64) {
	l.t.Helper()
	if got, err := handles.NewCounter(l.node, "k").Get(l.t.Context()); err != nil || got != want {
		l.t.Errorf("the counter is %d, %v; want %d", got, err, want)
	}
}

// loseReply lets the node apply the second add, and loses the reply. The client can reconnect after
// the interruption. The results are those of the add.
func (l *lossyLink) loseReply(interrupt func()) (value int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 24*time.Hour)
	defer cancel()
	l.streams.Silence()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		value, err = l.client.Counter("k").Add(ctx, 1)
	}()
	time.Sleep(time.Second)
	l.expect(2)
	l.streams.Serve(nil)
	interrupt()
	l.streams.Serve(l.node.ServeStream)
	<-ended
	return value, err
}

// TestLostReply checks that a retry gets the first result, even if the node has crashed or restarted in
// between.
func TestLostReply(t *testing.T) {
	t.Parallel()
	overLossyLink(t, true, map[string]func(*lossyLink){
		"broken stream":  func(*lossyLink) {},
		"power cut":      (*lossyLink).cutPower,
		"restart":        func(l *lossyLink) { l.restartAfter(0) },
		"almost an hour": func(*lossyLink) { time.Sleep(59 * time.Minute) },
	}, func(l *lossyLink, interrupt func()) {
		if got, err := l.loseReply(interrupt); got != 2 || err != nil {
			l.t.Errorf("the retry got %d, %v; want the first result, 2", got, err)
		}
		l.expect(2)
		l.add(3)
	})
}

// TestLostSession checks operations whose session no longer exists. A retry gets an unknown outcome and
// is not applied again. The client sends a new operation in a new session, without an error.
func TestLostSession(t *testing.T) {
	t.Parallel()
	overLossyLink(t, true, map[string]func(*lossyLink){
		"closed":                          (*lossyLink).closeSessions,
		"expired":                         func(*lossyLink) { time.Sleep(2 * time.Hour) },
		"expired while the node was down": func(l *lossyLink) { l.restartAfter(2 * time.Hour) },
	}, func(l *lossyLink, interrupt func()) {
		if got, err := l.loseReply(interrupt); !errors.Is(err, failure.OutcomeUnknown) {
			l.t.Errorf("the retry got %d, %v; want OUTCOME_UNKNOWN", got, err)
		}
		l.expect(2)
		l.add(3)
		interrupt()
		l.add(4)
		l.expect(4)
	})
}

// TestRestartOnMemory checks that a node with the memory store loses its sessions when it restarts. A
// retry then gets an unknown outcome and is not applied.
func TestRestartOnMemory(t *testing.T) {
	t.Parallel()
	overLossyLink(t, false, map[string]func(*lossyLink){
		"restart": func(l *lossyLink) { l.restartAfter(0) },
	}, func(l *lossyLink, interrupt func()) {
		if got, err := l.loseReply(interrupt); !errors.Is(err, failure.OutcomeUnknown) {
			l.t.Errorf("the retry got %d, %v; want OUTCOME_UNKNOWN", got, err)
		}
		l.expect(0)
		l.add(1)
	})
}
