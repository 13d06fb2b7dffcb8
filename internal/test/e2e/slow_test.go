//go:build system

package e2e

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestSlowCallsBlockNoOthers checks that slow calls, no matter how many, do not block the same
// client's other calls to the same shard.
func TestSlowCallsBlockNoOthers(t *testing.T) {
	t.Parallel()
	const calls = 1100 // more calls than fit in a session's window
	hold, began := make(chan struct{}), make(chan struct{}, calls)
	var runs atomic.Int32
	charge := grains.Write[int64, int64]("Account", "Charge")
	kind := grains.New("Account", grains.OnWrite(deposit, (*account).Deposit),
		grains.OnWrite(charge, func(a *account, _ *grains.SlowTurn, cents int64) (int64, error) {
			runs.Add(1)
			began <- struct{}{}
			<-hold
			a.Balance += cents
			return a.Balance, nil
		}))
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 1, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{kind}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
	c, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var all sync.WaitGroup
	for i := range calls {
		all.Go(func() {
			if n, err := charge.Call(t.Context(), c, "k"+strconv.Itoa(i), 5); n != 5 || err != nil {
				t.Errorf("%d: %d, %v", i, n, err)
			}
		})
	}
	for range 1000 {
		<-began
	}
	for i := range int64(calls) {
		if n, err := deposit.Call(t.Context(), c, "other", 1); n != i+1 || err != nil {
			t.Fatal(i, n, err)
		}
	}
	close(hold)
	all.Wait()
	if runs.Load() != calls {
		t.Errorf("%d calls have run the handler %d times", calls, runs.Load())
	}
}

// TestSlowCallsMove checks that slow calls move with their grains. If a node cancels a handler
// while the node is closing, the call must restart on the new owner with the same call ID, and be
// applied once.
func TestSlowCallsMove(t *testing.T) {
	t.Parallel()
	server := testservice.Postgres(t)
	const keys = 12
	var (
		hold  = make(chan struct{})
		began = make(chan [2]string, 3*keys)
	)
	charge := grains.Write[int64, int64]("Account", "Charge")
	nodes := openCluster(t, 2, server.URL(), grains.New("Account", grains.OnRead(balance, (*account).Read),
		grains.OnWrite(charge, func(a *account, t *grains.SlowTurn, cents int64) (int64, error) {
			began <- [2]string{t.Key(), t.ID()}
			select {
			case <-hold:
				a.Balance += cents
				return a.Balance, nil
			case <-t.Done():
				return 0, context.Cause(t)
			}
		})))
	c, err := client.Dial(t.Context(), nodes[0].GRPCAddr()+","+nodes[1].GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	var all sync.WaitGroup
	for i := range keys {
		all.Go(func() {
			if n, err := charge.Call(t.Context(), c, "k"+strconv.Itoa(i), 5); n != 5 || err != nil {
				t.Errorf("%d: %d, %v", i, n, err)
			}
		})
	}
	ids := make(map[string]string)
	for range keys {
		turn := <-began
		ids[turn[0]] = turn[1]
	}
	closing, cancel := context.WithTimeout(t.Context(), 5*time.Second) // Close waits for the handlers for most of this time
	defer cancel()
	_ = nodes[0].Close(closing) // may time out on a busy machine
	turn := <-began             // a handler has restarted on the other node
	close(hold)
	all.Wait()
	close(began)
	for again := true; again; turn, again = <-began {
		if ids[turn[0]] != turn[1] {
			t.Errorf("%s has begun anew with another ID", turn[0])
		}
	}
	for i := range keys {
		if n, err := balance.Call(t.Context(), nodes[1], "k"+strconv.Itoa(i), struct{}{}); n != 5 || err != nil {
			t.Errorf("%d has %d, %v", i, n, err)
		}
	}
}

// A relay is a grain that calls the next grain in a path.
type relay struct{ Calls int64 }

// TestHandlersCallAcrossNodes checks that slow handlers can call grains on any node, and that a
// cycle of calls is detected.
func TestHandlersCallAcrossNodes(t *testing.T) {
	t.Parallel()
	pass := grains.Write[[]string, int64]("Relay", "Pass")
	nodes := openCluster(t, 2, quern.StoreMemory, grains.New("Relay", grains.OnWrite(pass, func(r *relay, t *grains.SlowTurn, path []string) (int64, error) {
		r.Calls++
		if len(path) == 0 {
			return 1, nil
		}
		n, err := pass.Call(t, t, path[0], path[1:])
		return n + 1, err
	})))
	for i := range 10 {
		from, path := "a"+strconv.Itoa(i), make([]string, 6)
		for j := range path {
			path[j] = "b" + strconv.Itoa(i) + "-" + strconv.Itoa(j)
		}
		if n, err := pass.Call(t.Context(), nodes[i%2], from, path); n != 7 || err != nil {
			t.Error(n, err)
		}
		path[5] = from
		if _, err := pass.Call(t.Context(), nodes[i%2], from, path); err == nil || !strings.Contains(err.Error(), "Relay/"+from+" is waiting for this call") {
			t.Errorf("a circle: %v", err)
		}
	}
}

// TestCallsHaveTheirOwnIDs checks that the IDs of slow calls are unique across shards.
func TestCallsHaveTheirOwnIDs(t *testing.T) {
	t.Parallel()
	name := grains.Write[struct{}, string]("Account", "Name")
	kind := grains.New("Account", grains.OnWrite(name, func(_ *account, t *grains.SlowTurn, _ struct{}) (string, error) { return t.ID(), nil }))
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 8, Kinds: []*grains.Kind{kind}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
	seen := make(map[string]bool)
	for i := range 200 {
		id, err := name.Call(t.Context(), node, "k"+strconv.Itoa(i%50), struct{}{})
		if err != nil || seen[id] {
			t.Fatalf("call %d has the ID %q, %v", i, id, err)
		}
		seen[id] = true
	}
}
