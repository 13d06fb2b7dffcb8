package actors_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains/counter"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

const (
	testBudget = 1 << 20
	valueBytes = 10_000
)

func withBudget(c *actors.Config) { c.MemoryBudget = testBudget }

// fill writes 200 map entries, which together are twice as large as the budget. It checks the budget
// after each write.
func (r *rig) fill(t *testing.T, prefix string) {
	t.Helper()
	for i := range 200 {
		if _, err := r.entry(prefix+strconv.Itoa(i)).Put(t.Context(), make([]byte, valueBytes), handles.PutOptions{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Millisecond)
		synctest.Wait()
		if bytes := r.Resident() * valueBytes; bytes > testBudget+testBudget/16 {
			t.Fatalf("after write %d, the values in memory have %d bytes, budget %d", i, bytes, testBudget)
		}
	}
}

// TestMemoryBudget checks that large states are evicted even if there are only a few of them. It
// also checks that one shard can use the whole budget, but gives up the excess when other shards
// need their shares.
func TestMemoryBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStoreOf(4)
		r := newRig(t, store, withMaps, withBudget)
		hot := r.shardOf("{hot}")
		r.fill(t, "{hot}")
		if bytes := r.RingAt(hot) * valueBytes; bytes < testBudget*3/4 {
			t.Errorf("the only busy shard keeps %d bytes of a budget of %d", bytes, testBudget)
		}
		for _, tag := range []string{"{a}", "{b}", "{c}", "{d}", "{e}"} {
			if r.shardOf(tag) != hot {
				r.fill(t, tag)
			}
		}
		if bytes := r.RingAt(hot) * valueBytes; bytes > testBudget*2/3 {
			t.Errorf("the idle shard still keeps %d bytes", bytes)
		}
		for i := range 200 { // loading a grain also counts against the budget
			if v, err := r.entry("{hot}" + strconv.Itoa(i)).Get(t.Context()); len(v.Value) != valueBytes || err != nil {
				t.Fatal(len(v.Value), err)
			}
		}
		synctest.Wait()
		if r.Resident()*valueBytes > testBudget+testBudget/16 {
			t.Errorf("%d values are in memory after the reads", r.Resident())
		}
		for shard := range uint32(4) {
			r.Crash(shard)
		}
		synctest.Wait()
		if r.BudgetUsed() != 0 {
			t.Errorf("%d bytes are still charged after all shards have restarted", r.BudgetUsed())
		}
		r.stopInBubble(t)
	})
}

// TestResidentLimitFollowsTheServedShards checks that one shard gets the whole limit while the node
// serves no other shard. When the node acquires more shards, the first shard must shrink to its
// share, although the shard receives no call.
func TestResidentLimitFollowsTheServedShards(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 100
		store := memory.New(4)
		rt, err := actors.New(actors.Config{Store: store, Kinds: []actors.Kind{counter.Kind{}}, ResidentLimit: limit})
		if err == nil {
			err = rt.Start(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		r := &rig{rt, 4, store}
		for i := range uint32(4) {
			if err := r.Activate(t.Context(), []actors.Claim{{Shard: (r.shardOf("{x}") + i) % 4, Epoch: 1}}); err != nil {
				t.Fatal(err)
			}
			for n := 0; i == 0 && n < 3*limit; n++ {
				if _, err := r.counter("{x}" + strconv.Itoa(n)).Get(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second)
			if got, want := r.Resident(), limit/int(i+1); got != want {
				t.Errorf("with %d shards, %d grains are in memory, want %d", i+1, got, want)
			}
		}
		r.stopInBubble(t)
	})
}

// TestResidentLimitFollowsTheLeases checks that a member of a cluster gives the share of a shard
// that it has lost to the shards that it still serves.
func TestResidentLimitFollowsTheLeases(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit, shards = 120, 4
		r := newLeased(t, memory.New(shards), func(c *actors.Config) { c.ResidentLimit = limit })
		for shard := range uint32(shards) {
			if _, err := r.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}}); err != nil {
				t.Fatal(err)
			}
			r.Serve(actors.Lease{Shard: shard, Epoch: 1, Until: time.Hour})
		}
		for served := uint32(shards); served > 0; served-- {
			synctest.Wait()
			for n := range 3 * limit {
				if _, err := r.counter("{x}" + strconv.Itoa(n)).Get(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second)
			if got, want := r.Resident(), limit/int(served); got != want {
				t.Errorf("with %d shards, %d grains are in memory, want %d", served, got, want)
			}
			r.Revoke((r.shardOf("{x}")+served-1)%shards, 1)
		}
	})
}
