package node_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/storage"
)

// TestHandoffCostsTheSameAfterManyLaterWaits lets one call wait while the later waits of its client end in each way.
func TestHandoffCostsTheSameAfterManyLaterWaits(t *testing.T) {
	t.Parallel()
	for name, later := range map[string]func(context.Context, *client.Client){
		"abandoned": func(ctx context.Context, c *client.Client) {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, _ = c.Lock("hot").Grant(ctx, handles.LockOptions{Owner: "later", TTL: time.Hour, Wait: time.Hour})
		},
		"timed out": func(ctx context.Context, c *client.Client) {
			_, _ = c.Lock("hot").Grant(ctx, handles.LockOptions{Owner: "later", TTL: time.Hour, Wait: time.Second})
		},
		"served": func(ctx context.Context, c *client.Client) {
			_, _ = c.Lock("other").Grant(ctx, handles.LockOptions{Owner: "later", TTL: time.Hour, Wait: time.Hour})
		},
	} {
		if none, many := handoffBytes(t, 0, later), handoffBytes(t, 900, later); many > 2*none {
			t.Errorf("a handoff writes %d bytes after 900 later waits were %s, but %d after none", many, name, none)
		}
	}
}

func handoffBytes(t *testing.T, waits int, later func(context.Context, *client.Client)) int64 {
	t.Helper()
	var written atomic.Int64
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		_, c := openServedIn(t, memnet.New(1, time.Millisecond), node.Config{Shards: 1}, node.Environment{Store: store})
		grant := func(owner string) error {
			_, err := c.Lock("hot").Grant(t.Context(), handles.LockOptions{Owner: owner, TTL: time.Hour, Wait: time.Hour})
			return err
		}
		if err := grant("first"); err != nil {
			t.Fatal(err)
		}
		next := make(chan error)
		go func() { next <- grant("second") }()
		time.Sleep(time.Second)
		for range waits {
			later(t.Context(), c)
		}
		time.Sleep(time.Second)

		store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			for _, one := range c.Batches[0].Records {
				written.Add(int64(len(one.Key) + len(one.Value)))
			}
			return c.Do()
		})
		if err := errors.Join(c.Lock("hot").ReleaseOwner(t.Context(), "first"), <-next); err != nil {
			t.Error(err)
		}
		store.OnCommit(nil)
	})
	return written.Load()
}

// TestBurstPassesALongWait makes more requests at once than the session has numbers.
func TestBurstPassesALongWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, c := openServed(t, 1, nil)
		grant := func(key, owner string) error {
			_, err := c.Lock(key).Grant(t.Context(), handles.LockOptions{Owner: owner, TTL: time.Hour, Wait: time.Hour})
			return err
		}
		if err := grant("hot", "first"); err != nil {
			t.Fatal(err)
		}
		go func() { _ = grant("hot", "second") }()
		time.Sleep(time.Second)
		began := time.Now()
		var all sync.WaitGroup
		for i := range 1100 {
			all.Go(func() {
				if err := grant(fmt.Sprint(i), "first"); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if took := time.Since(began); took > time.Minute {
			t.Errorf("the requests for free locks took %v", took)
		}
	})
}

// TestLaterWaitsPassCallsThatWait lets some calls wait while several windows of later ones end. The reply of one is
// then lost, and its retry must not run the handler again.
func TestLaterWaitsPassCallsThatWait(t *testing.T) {
	t.Parallel()
	take := grains.Write[time.Duration, int]("Tray", "Take").Waits()
	put := grains.Write[int, int]("Tray", "Put")
	tray := grains.New("Tray",
		grains.OnWrite(take, func(items *int, t *grains.Turn, d time.Duration) (int, error) {
			if *items == 0 {
				return -1, t.Wait("", d)
			}
			*items--
			return *items, nil
		}),
		grains.OnWrite(put, func(items *int, _ *grains.Turn, n int) (int, error) {
			*items += n
			return *items, nil
		}))
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(1, time.Millisecond)
		n, c := openServedIn(t, network, node.Config{Shards: 1, Kinds: []*grains.Kind{tray}}, node.Environment{})
		var waiting sync.WaitGroup
		wait := func(key string, d time.Duration, want int) {
			waiting.Go(func() {
				if got, err := take.Call(t.Context(), c, key, d); got != want || err != nil {
					t.Errorf("%s: got %d, %v; want %d", key, got, err, want)
				}
			})
			time.Sleep(time.Second)
		}
		wait("late", time.Hour, 4)
		wait("empty", 5*time.Minute, -1)

		began := time.Now()
		_, err := put.Call(t.Context(), c, "busy", 2500)
		for i := 0; i < 2500 && err == nil; i++ {
			_, err = take.Call(t.Context(), c, "busy", time.Hour)
		}
		if took := time.Since(began); err != nil || took > time.Minute {
			t.Fatalf("the later calls took %v: %v", took, err)
		}

		heal := network.Cut("10.0.0.1", "10.0.0.2", false)
		_, err = put.Call(t.Context(), n, "late", 5)
		time.Sleep(time.Second)
		network.Reset("10.0.0.1", "10.0.0.2")
		heal()
		waiting.Wait()
		if left, putErr := put.Call(t.Context(), c, "late", 0); left != 4 || cmp.Or(err, putErr) != nil {
			t.Errorf("%d items are left, want 4: %v, %v", left, err, putErr)
		}
	})
}

// TestLaterWaitsPassASlowCall has replies that would soon fill the session, if it kept them.
func TestLaterWaitsPassASlowCall(t *testing.T) {
	t.Parallel()
	fetch := grains.Write[int, string]("Source", "Fetch")
	source := grains.New("Source", grains.OnWrite(fetch, func(_ *int, _ *grains.SlowTurn, size int) (string, error) {
		if size < 0 {
			time.Sleep(25 * time.Second)
		}
		return strings.Repeat("x", max(size, 0)), nil
	}))
	for _, canceled := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			_, c := openServed(t, 1, []*grains.Kind{source})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go func() { _, _ = fetch.Call(ctx, c, "slow", -1) }()
			time.Sleep(time.Second)
			if canceled {
				cancel()
			}
			began := time.Now()
			for _, size := range append(slices.Repeat([]int{60 << 10}, 10), make([]int, 1100)...) {
				if _, err := fetch.Call(t.Context(), c, "quick", size); err != nil {
					t.Fatal(err)
				}
			}
			if took := time.Since(began); took > 15*time.Second {
				t.Errorf("canceled %v: the later calls took %v", canceled, took)
			}
			time.Sleep(time.Minute)
		})
	}
}
