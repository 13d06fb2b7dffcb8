package grains_test

import (
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// crate is a grain with a load of any size.
type crate struct {
	Load  string
	Moves int
}

type crating struct {
	Bytes int
	Then  string
}

var (
	packCrate  = grains.Write[crating, int]("Crate", "Pack")
	moveCrate  = grains.Write[int, int]("Crate", "Move")
	moveCrates = grains.Write[[]string, int]("Crate", "MoveAll")
	shipCrate  = grains.NewTask[int, int]("Crate", "Ship")
)

func crates(moved *atomic.Int64) *grains.Kind {
	return grains.New("Crate",
		grains.OnWrite(packCrate, func(c *crate, t *grains.Turn, in crating) (int, error) {
			c.Load = strings.Repeat("x", in.Bytes)
			switch in.Then {
			case "reminders":
				moveCrate.Send(t, t.Key(), 0, grains.After(time.Second))
			case "tasks":
				shipCrate.Start(t, 0)
			}
			return 0, nil
		}),
		grains.OnWrite(moveCrate, func(c *crate, _ *grains.Turn, _ int) (int, error) {
			c.Moves++
			moved.Add(1)
			return 0, nil
		}),
		grains.OnWrite(moveCrates, func(_ *crate, t *grains.Turn, keys []string) (int, error) {
			for _, key := range keys {
				moveCrate.Send(t, key, 0)
			}
			return 0, nil
		}),
		grains.OnTask(shipCrate,
			func(*grains.TaskTurn, int) (int, error) { letPass(time.Second); return 0, nil },
			func(c *crate, _ *grains.Turn, _ grains.Result[int, int]) error {
				c.Moves++
				moved.Add(1)
				return nil
			}))
}

// keysIn returns keys that belong to one of two shards.
func keysIn(shard uint32, prefix string, n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := prefix + strconv.Itoa(i); keyspace.Shard(key, 2) == shard {
			keys = append(keys, key)
		}
	}
	return keys
}

// TestBacklogsDrainWithinTheBudget gives work to evicted grains that need many times the memory budget, on a slow disk.
func TestBacklogsDrainWithinTheBudget(t *testing.T) {
	t.Parallel()
	const budget, perSender = 1 << 20, 100
	for _, row := range []struct {
		work          string
		grains, bytes int
		read, commit  time.Duration // for each key that is read, and for each commit
	}{
		{"reminders", 300, 40_000, 0, 100 * time.Millisecond},
		{"tasks", 300, 40_000, 0, 100 * time.Millisecond},
		{"messages", 300, 40_000, 0, 100 * time.Millisecond},
		{"calls", 300, 40_000, 0, 100 * time.Millisecond},
		{"reminders", 2000, 10, 20 * time.Millisecond, 0},
		{"messages", 8000, 10, 20 * time.Millisecond, 0},
	} {
		bubble.Subtest(t, row.work+"/"+strconv.Itoa(row.bytes), func(t *testing.T) {
			check := func(_ int, err error) {
				if err != nil {
					t.Error(err)
				}
			}
			var moved atomic.Int64
			var callers sync.WaitGroup
			defer callers.Wait()
			keys := keysIn(0, "crate", row.grains)
			n := testnode.New(t)
			n.Config.MemoryBudget, n.Config.Paused = budget, true
			n.Deploy(crates(&moved))
			for _, key := range keys {
				check(packCrate.Call(t.Context(), n, key, crating{row.bytes, row.work}))
			}
			n.Deploy(crates(&moved))
			n.Store.OnRead(func(read faultstore.Read) error {
				letPass(row.read * time.Duration(len(read.Keys)))
				if err := read.Context.Err(); err != nil {
					t.Errorf("a read of %d keys has timed out", len(read.Keys))
				}
				return read.Do()
			})
			n.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict { letPass(row.commit); return c.Do() })
			check(0, n.ResumeGrains(t.Context()))
			switch row.work {
			case "calls":
				for _, key := range keys {
					callers.Go(func() { check(moveCrate.Call(t.Context(), n, key, 0)) })
				}
			case "messages":
				for i, sender := range keysIn(1, "sender", row.grains/perSender) {
					check(moveCrates.Call(t.Context(), n, sender, keys[i*perSender:][:perSender]))
					letPass(50 * time.Millisecond)
				}
			}
			if row.work != "calls" {
				callers.Go(func() {
					letPass(2 * time.Second)
					began := time.Now()
					check(packCrate.Call(t.Context(), n, keysIn(0, "new", 1)[0], crating{}))
					if took := time.Since(began); took > 3*time.Second {
						t.Errorf("a call has waited for %v", took)
					}
				})
			}
			resident, most := n.Metrics().GetOrCreateGauge("quern_shard_resident_bytes", nil), 0.0
			for began := time.Now(); moved.Load() < int64(row.grains); letPass(20 * time.Millisecond) {
				most = max(most, resident.Get())
				if time.Since(began) > 10*time.Minute {
					t.Fatalf("only %d grains have had their turn", moved.Load())
				}
			}
			if most == 0 || most > 2*budget {
				t.Errorf("the grains have taken %.0f bytes of a budget of %d", most, budget)
			}
		})
	}
}

// TestMessagesReadTheirEntriesInTurn restarts a small node whose publishers all have to read an entry, on a slow disk.
func TestMessagesReadTheirEntriesInTurn(t *testing.T) {
	t.Parallel()
	bubble.Subtest(t, "publishers", func(t *testing.T) {
		const publishers = 200
		p := newPress(t, actors.Config{MemoryBudget: 4 << 20})
		p.rig().pause()
		for _, key := range readerKeys(publishers) {
			err := p.tryAt(key, func(_ *paper, t *grains.Turn) error {
				issues.Subscribe(t, receive, "r")
				appendIssue(t, 0)
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		p.restart()
		var scans atomic.Int64
		p.store.OnScan(func(scan faultstore.Scan) error {
			scans.Add(1)
			defer scans.Add(-1)
			letPass(10 * time.Millisecond)
			return scan.Do()
		})
		p.rig().resume()
		most := int64(0)
		for end := time.Now().Add(8 * time.Second); len(p.reader("r").Got) < publishers; bubble.Pass(5 * time.Millisecond) {
			most = max(most, scans.Load())
			if time.Now().After(end) {
				t.Fatalf("%d entries have arrived", len(p.reader("r").Got))
			}
		}
		if most == 0 || most > 8*pressShards {
			t.Errorf("%d scans have run at once", most)
		}
	})
}
