//go:build long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
)

// A shop is a cluster whose nodes run different versions of one program.
type shop struct {
	*testCluster

	versions [4]atomic.Int32 // by node
	client   *client.Client
}

func newShop(t *testing.T) *shop {
	t.Helper()
	s := new(shop)
	for node := range s.versions {
		s.versions[node].Store(first)
	}
	s.testCluster = newTestCluster(t, setting{nodes: 3, postgres: true, consul: true, program: func(side int, args []string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), os.Args[0], args[1:]...) // the program has no subcommands
		cmd.Env = append(clusterproc.Environ(), versionEnv+"="+strconv.Itoa(int(s.versions[side].Load())))
		return cmd
	}})
	var err error
	s.client, err = client.Dial(soon(t), s.addresses())
	s.check(err)
	t.Cleanup(func() { _ = s.client.Close() })
	return s
}

// leave stops a node gracefully, so that the other nodes take its shards. The method named
// enter restarts the node with a given version.
func (s *shop) leave(node int) {
	s.t.Helper()
	code, err := s.cluster.Node(node).Stop(soon(s.t))
	s.check(err)
	if code != 0 {
		s.errorf("n%d exited with %d", node, code)
	}
	s.away = node
}

func (s *shop) enter(node, version int) {
	s.t.Helper()
	s.versions[node].Store(int32(version))
	s.start(node)
	s.ready(node)
	s.away = 0
	s.settle()
	s.t.Logf("n%d runs version %d", node, version)
}

// This method reports whether all nodes run the given version or a later one.
func (s *shop) everywhere(version int32) bool {
	for node := 1; node <= s.nodes; node++ {
		if s.versions[node].Load() < version {
			return false
		}
	}
	return true
}

// A purchase is one type of call that the customers make.
type purchase struct {
	name  string
	since int32 // the first version that supports the call
	add   func(ctx context.Context, c *client.Client, key, id string) (added, error)
	early failure.Reason // the error that earlier versions return
}

var purchases = []purchase{
	{name: "thing", since: first, add: func(ctx context.Context, c *client.Client, key, id string) (added, error) {
		return addThing.IdempotencyKey(id).Call(ctx, c, key, 1)
	}},
	{name: "deposit", since: first, add: func(ctx context.Context, c *client.Client, key, id string) (added, error) {
		b, err := bankv1.AccountAt(c, key).IdempotencyKey(id).Deposit(ctx, &bankv1.DepositRequest{Cents: 1})
		return added{b.GetCents(), newer(b)}, err
	}},
	{name: "note", since: withMethod, early: failure.UnknownMethod, add: func(ctx context.Context, c *client.Client, key, id string) (added, error) {
		return addNote.IdempotencyKey(id).Call(ctx, c, key, 1)
	}},
	{name: "order", since: withKind, early: failure.UnknownKind, add: func(ctx context.Context, c *client.Client, key, id string) (added, error) {
		return addOrder.IdempotencyKey(id).Call(ctx, c, key, 1)
	}},
}

const shopKeys = 24

// bought records the results of one type of purchase for one key.
type bought struct {
	acked, newer int64 // the number of acknowledged calls, and how many of those calls were handled by a version with the new field
	unknown      int64
	seen         added // the highest values in any reply
}

// customers makes purchases while the nodes are upgraded.
type customers struct {
	shop  *shop
	done  chan struct{}
	group sync.WaitGroup
	acks  atomic.Int64

	mu     sync.Mutex         // guards the fields below
	bought map[string]*bought // by name and key
	early  map[string]int
	wrong  map[string]int
}

func (s *shop) open() *customers {
	c := &customers{shop: s, done: make(chan struct{}), bought: make(map[string]*bought), early: make(map[string]int), wrong: make(map[string]int)}
	for i := range 8 {
		chance := rand.New(rand.NewPCG(s.chance.Uint64(), 0))
		c.group.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-c.done:
					return
				default:
					id := ""
					if n%2 == 0 {
						id = fmt.Sprintf("%d-%d", i, n)
					}
					c.buy(&purchases[chance.IntN(len(purchases))], strconv.Itoa(chance.IntN(shopKeys)), id)
				}
			}
		})
	}
	return c
}

// buy makes one call. The call may fail only if some node's version does not support the call yet.
func (c *customers) buy(p *purchase, key, id string) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	due := c.shop.everywhere(p.since)
	got, err := p.add(ctx, c.shop.client, key, id)
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.bought[p.name+key]
	if b == nil {
		b = new(bought)
		c.bought[p.name+key] = b
	}
	switch {
	case err == nil:
		b.acked++
		if got.Newer > 0 {
			b.newer++
		}
		b.seen = added{max(b.seen.Value, got.Value), max(b.seen.Newer, got.Newer)}
		c.acks.Add(1)
	case !due && p.early != 0 && errors.Is(err, p.early) && failure.OutcomeOf(err) == failure.NotDone:
		c.early[p.name]++
	case !due && p.early != 0 && errors.Is(err, failure.OutcomeUnknown):
		b.unknown++ // one attempt was lost when the node handling it died, and the retry reached an owner that lacks the method
	default:
		c.wrong[p.name+": "+err.Error()]++
	}
}

// wait waits until n more purchases have been acknowledged.
func (c *customers) wait(n int64) {
	c.shop.t.Helper()
	ctx := soon(c.shop.t)
	for due := c.acks.Load() + n; c.acks.Load() < due; hold(c.shop.t, 5*time.Millisecond) {
		if ctx.Err() != nil {
			c.shop.t.Fatal("the customers get no replies")
		}
	}
}

// leave stops the load, and compares the stored values with the acknowledged purchases.
func (c *customers) leave() {
	t := c.shop.t
	t.Helper()
	close(c.done)
	c.group.Wait()
	for text, times := range c.wrong {
		t.Errorf("%d times %s", times, text)
	}
	for i := range purchases {
		p, sum := &purchases[i], bought{}
		for key := range shopKeys {
			b := c.bought[p.name+strconv.Itoa(key)]
			if b == nil {
				continue
			}
			sum.acked += b.acked
			sum.newer += b.newer
			last, err := p.add(soon(t), c.shop.client, strconv.Itoa(key), "")
			c.shop.check(err)
			extra := last.Value - 1 - b.acked
			if extra < 0 || extra > b.unknown || last.Newer > 0 && last.Newer-1 != b.newer+extra ||
				b.seen.Value >= last.Value || last.Newer > 0 && b.seen.Newer >= last.Newer {
				t.Errorf("%s of %d: one more makes %+v; %+v", p.name, key, last, *b)
			}
		}
		t.Logf("%s: %d acknowledged, %d of them by versions with the new field; %d came too early", p.name, sum.acked, sum.newer, c.early[p.name])
		if sum.acked == 0 || p.early != 0 && c.early[p.name] == 0 {
			t.Errorf("%s shows nothing", p.name)
		}
	}
}

// TestUpgradeOfKinds upgrades three nodes under load, one at a time, to versions that add a field,
// a method and a kind. No write may be lost or applied twice, and the new field must keep its
// value when older code writes the grain. The only errors allowed are for a method or kind that a
// node does not have yet.
func TestUpgradeOfKinds(t *testing.T) {
	s := newShop(t)
	type step struct {
		node, version int
		kill          bool
	}
	var steps []step
	for version := withField; version <= withKind; version++ {
		// The first node is also killed once, so that older code takes over that node's
		// grains.
		steps = append(steps, step{1, version, false}, step{1, version, true}, step{2, version, false}, step{3, version, false})
	}
	c := s.open()
	for _, step := range append(steps, step{3, withUpgrade, false}) {
		c.wait(100)
		if step.kill {
			s.cluster.Node(step.node).Kill()
			s.away = step.node
		} else {
			s.leave(step.node)
		}
		c.wait(100)
		s.enter(step.node, step.version)
	}
	c.wait(100)
	c.leave()
	s.tooNew()
}

// tooNew stops the only node that has been upgraded to store carts with a higher state version.
// The other nodes cannot read the carts that this node stored. Calls to those carts must fail with
// a retryable error that has the outcome "not done". The calls must succeed once the other nodes
// have been upgraded too.
func (s *shop) tooNew() {
	t := s.t
	t.Helper()
	impatient, err := client.DialWith(soon(t), s.addresses(), client.Options{Patience: -1})
	s.check(err)
	defer impatient.Close()
	before := make(map[string]int64)
	for key := range shopKeys {
		got, err := addThing.Call(soon(t), s.client, strconv.Itoa(key), 1)
		s.check(err)
		before[strconv.Itoa(key)] = got.Value
	}
	s.leave(3)
	waiting := 0
	for key := range before {
		ctx := soon(t)
		_, err := addThing.IdempotencyKey("late-"+key).Call(ctx, impatient, key, 1)
		for err != nil && !errors.Is(err, failure.StateTooNew) && ctx.Err() == nil { // the shard is still moving
			hold(t, 5*time.Millisecond)
			_, err = addThing.IdempotencyKey("late-"+key).Call(ctx, impatient, key, 1)
		}
		if err == nil {
			continue
		}
		waiting++
		if f, ok := errors.AsType[*failure.Error](err); !ok || f.Outcome() != failure.NotDone || !f.Retryable() {
			t.Errorf("cart %s: %v", key, err)
		}
	}
	t.Logf("%d carts wait for the later version", waiting)
	if waiting == 0 {
		t.Error("that shows nothing")
	}
	s.enter(3, withUpgrade)
	s.leave(1)
	s.enter(1, withUpgrade)
	s.leave(2)
	for key, value := range before {
		if got, err := addThing.IdempotencyKey("late-"+key).Call(soon(t), s.client, key, 1); err != nil || got.Value != value+1 {
			t.Errorf("cart %s: %+v, %v; want %d", key, got, err, value+1)
		}
	}
}
