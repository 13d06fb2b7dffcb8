package routing_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestOwnersChangeUnderLoad moves shards while clients of all nodes increment counters. No add may
// fail, and each add must be applied exactly once.
func TestOwnersChangeUnderLoad(t *testing.T) {
	t.Parallel()
	w, a, b, c := three(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	stop := make(chan struct{})
	var (
		all   sync.WaitGroup
		mu    sync.Mutex
		acked = make(map[string]int64)
	)
	for i, n := range []*node{a, b, c} {
		cl := n.dial(t, client.Options{})
		for j := range 4 {
			all.Go(func() {
				for k := 0; ; k++ {
					select {
					case <-stop:
						return
					default:
					}
					key := keyOf(uint32(k+i+j)%shards, j)
					if _, err := handles.NewCounter(cl, key).Add(ctx, 1); err != nil {
						t.Errorf("%s: %v", key, err)
						return
					}
					mu.Lock()
					acked[key]++
					mu.Unlock()
				}
			})
		}
		all.Go(func() { // this goroutine sends batches that span all shards
			keys := make([]string, 2*shards)
			for k := range keys {
				keys[k] = keyOf(uint32(k)%shards, 100+2*i+k/shards)
			}
			for !ended(stop) {
				if _, err := handles.AddMany(ctx, cl, keys, nil); err != nil {
					t.Errorf("a bulk add: %v", err)
					return
				}
				mu.Lock()
				for _, key := range keys {
					acked[key]++
				}
				mu.Unlock()
			}
		})
	}
	names := []string{"a", "b", "c"}
	random := rand.New(rand.NewPCG(seeds.One(t), 0))
	for range 60 {
		shard := random.Uint32N(shards)
		w.take(shard) // the owner rejects calls before any view has changed
		a.breakStreams()
		before := w.applied()
		until(t, func() bool { return w.applied() > before+20 || a.Queued()+b.Queued()+c.Queued() > 0 })
		w.give(names[random.IntN(3)], shard)
	}
	until(t, func() bool { return a.Forwarded() > 0 && a.local.added.Load() > 0 })
	close(stop)
	all.Wait()
	total := int64(0)
	for key, n := range acked {
		total += n
		if got := w.value(key); got != n {
			t.Errorf("%s is %d, acknowledged were %d", key, got, n)
		}
	}
	t.Logf("%d additions, %d passed on by a", total, a.Forwarded())
}

func ended(stop <-chan struct{}) bool {
	select {
	case <-stop:
		return true
	default:
		return false
	}
}

// TestOwnerIsLostWithWhatItHas breaks the connection to an owner while the owner is running an
// operation.
func TestOwnerIsLostWithWhatItHas(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		change func(*handles.Operation)
		want   error
	}{
		"a write":                        {func(*handles.Operation) {}, failure.OutcomeUnknown},
		"a write with a key":             {func(op *handles.Operation) { op.IdempotencyKey = "id" }, nil},
		"a numbered write":               {func(op *handles.Operation) { op.Session = invoke.Session{ID: "0123456789abcdef", Number: 1} }, nil},
		"a numbered write, session gone": {func(op *handles.Operation) { op.Session = invoke.Session{ID: "fedcba9876543210", Number: 1} }, failure.OutcomeUnknown},
		"a read": {func(op *handles.Operation) {
			op.Method = invoke.CounterGet
			op.Request = &quernv1.CounterServiceGetRequest{Key: op.Key}
			op.Reply = &quernv1.CounterServiceGetResponse{}
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, a, b, _ := three(t)
			w.mu.Lock()
			w.sessions["0123456789abcdef"] = make(map[uint64]proto.Message)
			w.mu.Unlock()
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			hang := make(chan hung, 1)
			b.local.hang.Store(&hang)
			op := addOf(keyOf(1, 0))
			test.change(op)
			ended := make(chan error, 1)
			go func() { ended <- a.Invoke(ctx, op) }()
			lost := <-hang
			w.give("c", 1)
			a.breakStreams()
			err := <-ended
			if test.want == nil && err != nil || test.want != nil && !errors.Is(err, test.want) {
				t.Errorf("%v, want %v", err, test.want)
			}
			if test.want == nil && op.Origin != (handles.Origin{Node: "c", Shard: 1, Epoch: 2}) {
				t.Errorf("the answer is of %v", op.Origin)
			}
			b.local.hang.Store(nil)
			lost.done.Completed(1, failure.New(failure.OutcomeUnknown, "nobody hears it")) // lets b stop
		})
	}
}

func addOf(key string) *handles.Operation {
	return &handles.Operation{
		Method: invoke.CounterAdd, Key: key,
		Request: &quernv1.CounterServiceAddRequest{Key: key}, Reply: &quernv1.CounterServiceAddResponse{},
	}
}

// TestMovingShard covers operations that an owner rejects during a handover. No matter how the
// operations were submitted, the router must send them to the next owner, so that no client has to
// retry.
func TestMovingShard(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		at      string
		options client.Options
	}{
		"here, by stream":      {"b", client.Options{Patience: -1}},
		"here, by itself":      {"b", client.Options{Unary: true}},
		"elsewhere, by stream": {"a", client.Options{Patience: -1}},
		"elsewhere, by itself": {"a", client.Options{Unary: true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, _, b, _ := three(t)
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			at := w.nodes[test.at]
			cl := at.dial(t, test.options)
			key := keyOf(1, 0)
			if _, err := handles.NewCounter(cl, key).Add(ctx, 1); err != nil {
				t.Fatal(err)
			}
			b.local.moving.Store(true)
			calls := b.local.calls.Load()
			ended := make(chan error, 2)
			go func() {
				_, err := handles.NewCounter(cl, key).Add(ctx, 1)
				ended <- err
			}()
			go func() {
				q := &quernv1.LockServiceAcquireRequest{Key: key, Owner: "o"}
				ended <- cl.Invoke(ctx, &handles.Operation{Method: invoke.LockAcquire, Key: key, Request: q, Reply: &quernv1.LockServiceAcquireResponse{}})
			}()
			until(t, func() bool { return b.local.calls.Load() >= calls+2 })
			w.give("c", 1)
			for range 2 {
				if err := <-ended; err != nil {
					t.Error(err)
				}
			}
			if got := w.value(key); got != 2 {
				t.Errorf("the counter is %d", got)
			}
			b.local.moving.Store(false)
		})
	}
}

// TestUnreachableOwner checks that an operation that never reached the owner is not applied. The
// operation must continue once the owner is reachable.
func TestUnreachableOwner(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	a.mu.Lock()
	a.cut = true
	a.mu.Unlock()
	a.breakStreams()
	key := keyOf(1, 0)
	until(t, func() bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		return len(a.streams) == 0
	})
	ended := make(chan error, 1)
	go func() { ended <- a.Invoke(ctx, addOf(key)) }()
	// A stream that was being opened when the network was cut may have carried the operation.
	until(t, func() bool { return a.Queued() == 1 || len(ended) == 1 })
	a.mu.Lock()
	a.cut = false
	a.mu.Unlock()
	if err := <-ended; err != nil || w.value(key) != 1 {
		t.Errorf("%v, the counter is %d", err, w.value(key))
	}
}

// TestTablesThatContradictEachOther checks that contradictory tables do not make an operation
// circulate forever.
func TestTablesThatContradictEachOther(t *testing.T) {
	t.Parallel()
	w, a, b, c := three(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	w.take(1)
	for n, wrong := range map[*node]string{a: "b", b: "c", c: "a"} {
		n.mu.Lock()
		n.wrong = map[uint32]routing.Owner{1: {Node: wrong, Addr: w.nodes[wrong].srv.GRPCAddr(), Epoch: 5}}
		n.mu.Unlock()
	}
	w.give("a", 0) // triggers a new view, from which all nodes get the wrong owners
	until(t, func() bool { return a.At(1).Node == "b" && b.At(1).Node == "c" && c.At(1).Node == "a" })
	ended := make(chan error, 1)
	go func() { ended <- a.Invoke(ctx, addOf(keyOf(1, 0))) }()
	until(t, func() bool { return a.Forwarded() >= 3 })
	if all := a.Forwarded() + b.Forwarded() + c.Forwarded(); all > 40 {
		t.Errorf("it was passed on %d times", all)
	}
	for _, n := range []*node{a, b, c} {
		n.mu.Lock()
		n.wrong = nil
		n.mu.Unlock()
	}
	w.mu.Lock()
	w.owners[1] = routing.Owner{Epoch: 5}
	w.mu.Unlock()
	w.give("b", 1)
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// TestHopLimit checks that an operation that has reached the hop limit is rejected with an error
// that names the owner.
func TestHopLimit(t *testing.T) {
	t.Parallel()
	_, a, b, _ := three(t)
	until(t, func() bool { return a.At(1).Node == "b" })
	for hops, want := range map[uint32]bool{1: true, routing.MaxHops - 1: true, routing.MaxHops: false} {
		op := addOf(keyOf(1, 0))
		op.Passage = &invoke.Passage{Hops: hops}
		ended := make(chan error, 1)
		until(t, func() bool { return a.Forwarded() > 0 || a.connect(t) })
		a.Submit(op, time.Time{}, completer(func(_ uint64, err error) { ended <- err }))
		err := <-ended
		if want {
			if err != nil {
				t.Errorf("%d hops: %v", hops, err)
			}
			continue
		}
		e, ok := errors.AsType[*failure.Error](err)
		if !ok || e.Reason != failure.NotOwner || e.Owner == nil || *e.Owner != (failure.Owner{Shard: 1, Node: "b", Addr: b.srv.GRPCAddr(), Epoch: 1}) {
			t.Errorf("%d hops: %v", hops, err)
		}
	}
}

// connect forwards one operation, so that a stream is open.
func (n *node) connect(t *testing.T) bool {
	t.Helper()
	return n.Invoke(t.Context(), addOf(keyOf(1, 99))) == nil
}

// TestMoreSessionsThanNumbers checks that one stream can carry more sessions than it has session
// references.
func TestMoreSessionsThanNumbers(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	const sessions = routing.LinkRefs + 1000
	id := func(i int) string { return fmt.Sprintf("session%09d", i) }
	w.mu.Lock()
	for i := range sessions {
		w.sessions[id(i)] = make(map[uint64]proto.Message)
	}
	w.mu.Unlock()
	a.connect(t)
	key := keyOf(1, 0)
	for from := 0; from < 2*sessions; from += 1000 {
		var all sync.WaitGroup
		for i := from; i < min(from+1000, 2*sessions); i++ {
			op := addOf(key)
			op.Session = invoke.Session{ID: id(i % sessions), Number: 1}
			all.Add(1)
			a.Submit(op, time.Time{}, completer(func(_ uint64, err error) {
				defer all.Done()
				if err != nil {
					t.Errorf("%d: %v", i, err)
				}
			}))
		}
		all.Wait()
	}
	if got := w.value(key); got != sessions {
		t.Errorf("%d additions under %d numbers", got, sessions)
	}
}

// TestWatchIsPassedOn checks that a watch is forwarded, and that the watch ends when the owner
// changes.
func TestWatchIsPassedOn(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	key := keyOf(1, 0)
	until(t, func() bool { return a.At(1).Node == "b" })
	seen, ended := make(chan handles.Origin, 16), make(chan error, 1)
	watch := &handles.Watch{Method: invoke.CounterWatch, Key: key}
	watch.Each = func(*invoke.Event) error {
		seen <- watch.Origin
		return nil
	}
	go func() { ended <- a.Watch(ctx, watch) }()
	if o := <-seen; o != (handles.Origin{Node: "b", Shard: 1, Epoch: 1}) {
		t.Errorf("watched at %v", o)
	}
	if err := a.Invoke(ctx, addOf(key)); err != nil {
		t.Fatal(err)
	}
	<-seen
	a.Heard(failure.Owner{Shard: 1, Node: "c", Addr: w.nodes["c"].srv.GRPCAddr(), Epoch: 2}) // b does not know that it has lost the shard
	if err := <-ended; !errors.Is(err, failure.NotOwner) {
		t.Errorf("ended with %v", err)
	}
	w.give("c", 1)
	values := make(chan int64, 16)
	go func() {
		for e, err := range handles.NewCounter(a.dial(t, client.Options{}), key).Watch(ctx) {
			if err != nil {
				return
			}
			values <- e.Value
		}
	}()
	if got := <-values; got != 1 {
		t.Errorf("a client sees %d", got)
	}
	w.give("a", 1) // the client's watch continues on this node
	if _, err := handles.NewCounter(a.dial(t, client.Options{}), key).Add(ctx, 1); err != nil {
		t.Fatal(err)
	}
	for got := range values {
		if got == 2 {
			break
		}
	}
	cancel()
}

// TestPeersAreAskedWhileTheViewIsStale checks that a node that cannot reach the authority learns
// the owners from the other nodes.
func TestPeersAreAskedWhileTheViewIsStale(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	v, _ := a.view().(*view)
	v.fresh, v.changed = false, make(chan struct{})
	a.mu.Lock()
	a.frozen = v
	a.mu.Unlock()
	w.give("", 1)
	w.give("c", 1)
	until(t, func() bool { return a.At(1) == routing.Owner{Node: "c", Addr: w.nodes["c"].srv.GRPCAddr(), Epoch: 2} })
	if err := a.Invoke(ctx, addOf(keyOf(1, 0))); err != nil {
		t.Error(err)
	}
}

// TestFewPeersAreAskedAtOnce checks that a node polls at most three members per round, and all of
// them in every cycle of rounds.
func TestFewPeersAreAskedAtOnce(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ others, rounds int }{{0, 1}, {2, 1}, {3, 1}, {4, 2}, {63, 21}} {
		v := &view{members: []routing.Member{{Node: "self", Addr: "self:1"}, {Node: "without an address"}}}
		for i := range c.others {
			v.members = append(v.members, routing.Member{Node: strconv.Itoa(i), Addr: "other:1"})
		}
		next := routing.Rota(v, "self")
		for range 3 {
			asked := make(map[routing.Member]bool)
			for range c.rounds {
				round := next()
				if len(round) > 3 {
					t.Fatalf("%d of %d members are polled at once", len(round), c.others)
				}
				for _, m := range round {
					asked[m] = true
				}
			}
			if len(asked) != c.others || asked[v.members[0]] || asked[v.members[1]] {
				t.Errorf("%d rounds polled %v, want the %d other members", c.rounds, asked, c.others)
			}
		}
	}
}

// TestPeerCalls checks that offers and requests for epochs reach the other node.
func TestPeerCalls(t *testing.T) {
	t.Parallel()
	_, a, b, _ := three(t)
	if err := a.Router.Offer(t.Context(), "b", b.srv.GRPCAddr(), &quernv1.PeerServiceOfferRequest{}); err != nil {
		t.Error(err)
	}
	until(t, func() bool { return b.At(2).Epoch == 1 })
	got, err := a.Router.Highest(t.Context(), "b", b.srv.GRPCAddr(), &quernv1.PeerServiceHighestRequest{Shards: []uint32{2}})
	if err != nil || len(got) != 1 || got[0] != 1 {
		t.Errorf("%v, %v", got, err)
	}
}

// TestEndWaits covers an operation that is waiting for a lock at another node. EndWaits must fail
// that operation with an unknown outcome, because the lock may just have been granted.
func TestEndWaits(t *testing.T) {
	t.Parallel()
	w, a, _, _ := three(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	key := keyOf(1, 0)
	w.mu.Lock()
	w.lock(key).held = true
	w.mu.Unlock()
	ended := make(chan error, 1)
	go func() { ended <- a.Invoke(ctx, acquireOf(key)) }()
	until(t, func() bool { return w.waiters(key) == 1 })
	a.EndWaits()
	if err := <-ended; !errors.Is(err, failure.OutcomeUnknown) {
		t.Errorf("ended with %v, although a grant may be on its way", err)
	}
	if err := a.Invoke(ctx, acquireOf(key)); !errors.Is(err, failure.Stopping) {
		t.Errorf("another one: %v", err)
	}
	until(t, func() bool { return w.waiters(key) == 0 })
	if err := a.Invoke(ctx, addOf(key)); err != nil {
		t.Errorf("what does not wait: %v", err)
	}
}

// try returns an Acquire that does not wait.
func try(key, owner string) *handles.Operation {
	return &handles.Operation{
		Method: invoke.LockAcquire, Key: key,
		Request: &quernv1.LockServiceAcquireRequest{Key: key, Owner: owner, Ttl: durationpb.New(time.Second)},
		Reply:   &quernv1.LockServiceAcquireResponse{},
	}
}

// TestTriesKeepToTheWindow checks that a non-waiting Acquire counts against the window like any
// other operation. Acquires that exceed the owner's window are queued, and do not break the
// stream. The test runs alone, because a stream also breaks if its peer is silent for seconds.
func TestTriesKeepToTheWindow(t *testing.T) {
	const tries, window = 6000, 4096
	_, a, b, _ := three(t)
	begun := make(chan hung, tries)
	b.local.hang.Store(&begun)
	ended := make(chan error, tries)
	for i := range tries {
		a.Submit(try(keyOf(1, i), strconv.Itoa(i)), time.Time{}, completer(func(_ uint64, err error) { ended <- err }))
	}
	var waiting []hung
	for begins, ends := 0, 0; ends < tries; {
		select {
		case h := <-begun:
			begins++
			waiting = append(waiting, h)
		case err := <-ended:
			if err != nil {
				t.Fatalf("a stream broke: %v", err)
			}
			ends++
		}
		if begins >= window {
			for _, h := range waiting {
				h.done.Completed(1, nil)
			}
			waiting = nil
		}
	}
}

// TestTryAtTheEndOfWaits checks that a non-waiting Acquire still gets its owner's reply while the
// forwarding node is stopping.
func TestTryAtTheEndOfWaits(t *testing.T) {
	t.Parallel()
	_, a, b, _ := three(t)
	begun := make(chan hung, 1)
	b.local.hang.Store(&begun)
	got := make(chan error, 1)
	go func() { got <- a.Invoke(t.Context(), try(keyOf(1, 0), "o")) }()
	h := <-begun
	a.EndWaits()
	h.done.Completed(1, nil)
	if err := <-got; err != nil {
		t.Errorf("answered before the owner has: %v", err)
	}
}
