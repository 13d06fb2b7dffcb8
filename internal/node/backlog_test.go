package node_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/keyspace"
)

// openSmall starts a node whose memory budget has room for only a few thousand messages.
func (w *members) openSmall(number int) *node.Node {
	ip := fmt.Sprint("10.0.0.", number)
	p := w.NewProcess(ip)
	err := p.Open(w.Context(), node.Config{
		Node: fmt.Sprint("n", number), Cluster: "c", Store: w.store, Listen: ip + ":7411", Shards: 4, Kinds: w.kinds, MemoryBudget: 4 << 20,
	}, node.Environment{})
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(p.Kill)
	return p.Node
}

// TestBacklogSlowsSendersOnOtherNodes fills the inbox of a grain whose slow handler does not return.
func TestBacklogSlowsSendersOnOtherNodes(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		flood := grains.Write[string, int]("Mill", "Flood")
		grind := grains.Write[string, int]("Mill", "Grind")
		jam := grains.Write[int, int]("Mill", "Jam")
		release := make(chan struct{})
		w.kinds = []*grains.Kind{grains.New("Mill",
			grains.OnWrite(flood, func(_ *int, t *grains.Turn, to string) (int, error) {
				for range 100 {
					grind.Send(t, to, strings.Repeat("x", 500))
				}
				return 0, nil
			}),
			grains.OnWrite(grind, func(*int, *grains.Turn, string) (int, error) { return 0, nil }),
			grains.OnWrite(jam, func(*int, *grains.SlowTurn, int) (int, error) {
				<-release
				return 0, nil
			}),
		)}
		all := []*node.Node{w.openSmall(1), w.openSmall(2)}
		w.pass(10 * time.Second)
		owner := func(key string) string {
			at, err := all[0].Where(w.Context(), key)
			if err != nil {
				w.Fatal(err)
			}
			return at.GetNode()
		}
		first := func(suits func(key string) bool) string {
			for i := 0; ; i++ {
				if key := fmt.Sprint("k", i); suits(key) {
					return key
				}
			}
		}
		const hot = "hot"
		sender := first(func(key string) bool { return owner(key) != owner(hot) })
		neighbor := first(func(key string) bool { return keyspace.Shard(key, 4) == keyspace.Shard(hot, 4) })
		send := func(to string) error {
			_, err := flood.Call(w.Context(), all[0], sender, to)
			w.pass(20 * time.Millisecond)
			return err
		}

		go jam.Call(w.Context(), all[0], hot, 0) //nolint:errcheck // the test checks the messages behind it
		w.pass(time.Second)
		for range 100 {
			if send(hot) != nil {
				break
			}
		}
		w.pass(10 * time.Second) // longer than a node believes old news
		if err := send(hot); !errors.Is(err, failure.Overloaded) || !strings.Contains(err.Error(), "waiting at Mill/hot") {
			w.Errorf("the sender got %v; want OVERLOADED with the name of the grain", err)
		}
		if err := send(neighbor); err != nil {
			w.Errorf("a call that sends to another grain of the shard got %v", err)
		}
		if alerts := alertsOf(t, all[0]); !strings.Contains(alerts, "QuernGrainBacklog") || strings.Contains(alerts, "QuernMessagesKept") {
			w.Errorf("the cluster reports %q; want the backlog, and no message that has returned", alerts)
		}
		close(release)
		w.pass(2 * time.Second)
		if err := send(hot); err != nil {
			w.Errorf("after the backlog has gone, the sender got %v", err)
		}
	})
}

func TestLoopWaitsForARecipientOnAnotherNode(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		const chunk, total = 100, 6000
		var ground atomic.Int64
		pour := grains.Write[string, int]("Mill", "Pour")
		grind := grains.Write[int, int]("Mill", "Grind")
		w.kinds = []*grains.Kind{grains.New("Mill",
			grains.OnWrite(pour, func(poured *int, t *grains.Turn, to string) (int, error) {
				for range chunk {
					grind.Send(t, to, 0)
				}
				*poured += chunk
				if *poured < total {
					pour.Send(t, t.Key(), to)
				}
				return 0, nil
			}),
			grains.OnWrite(grind, func(*int, *grains.SlowTurn, int) (int, error) {
				time.Sleep(5 * time.Millisecond)
				ground.Add(1)
				return 0, nil
			}),
		)}
		first, _ := w.openSmall(1), w.openSmall(2)
		w.pass(10 * time.Second)
		keys := make(map[string]string) // by their nodes
		for i := 0; len(keys) < 2; i++ {
			key := fmt.Sprint("k", i)
			at, err := first.Where(w.Context(), key)
			if err != nil {
				w.Fatal(err)
			}
			keys[at.GetNode()] = key
		}
		if _, err := pour.Call(w.Context(), first, keys["n1"], keys["n2"]); err != nil {
			w.Fatal(err)
		}
		w.pass(time.Minute)
		if n := ground.Load(); n != total {
			w.Errorf("%d of %d messages have been applied", n, total)
		}
	})
}
