package actors_test

import (
	"math"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/bench/peers/statesv1"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// spread runs fn b.N times in total, from several concurrent callers. It passes each caller's
// index to fn.
func spread(b *testing.B, callers int, fn func(caller, i int)) {
	b.Helper()
	b.ReportAllocs()
	b.ResetTimer()
	var wg sync.WaitGroup
	for caller := range callers {
		n := b.N / callers
		if caller < b.N%callers {
			n++
		}
		wg.Go(func() {
			for i := range n {
				fn(caller, i)
			}
		})
	}
	wg.Wait()
}

func BenchmarkAdd(b *testing.B) {
	for _, size := range []struct{ callers, keys int }{{1, 1}, {1, 1000}, {1000, 1000}, {1000, 1}, {8, 1_000_000}} {
		b.Run(strconv.Itoa(size.callers)+"callers/"+strconv.Itoa(size.keys)+"keys", func(b *testing.B) {
			r := newRig(b, memory.New(256))
			keys := make([]string, size.keys)
			for i := range keys {
				keys[i] = "counter:" + strconv.Itoa(i)
				if _, err := r.counter(keys[i]).Add(b.Context(), 1); err != nil {
					b.Fatal(err)
				}
			}
			ctx := b.Context()
			spread(b, size.callers, func(caller, i int) {
				key := keys[(caller*7919+i*31)%size.keys]
				if _, err := r.counter(key).Add(ctx, 1); err != nil {
					b.Error(err)
				}
			})
		})
	}
}

type order struct {
	Item   string
	Amount int
}

var (
	tallyAdd    = grains.Write[int, int]("Tally", "Add")
	tallyStruct = grains.Write[order, int]("Tally", "Struct")
	totalAdd    = grains.Write[*statesv1.Request, *statesv1.Reply]("Total", "Add")
)

// withTallies adds users' kinds that do as little as a counter.
func withTallies(tb testing.TB) func(*actors.Config) {
	tb.Helper()
	add := func(s *struct{ Sum int }, _ *grains.Turn, n int) (int, error) {
		s.Sum += n
		return s.Sum, nil
	}
	return withDeclared(tb, grains.New("Tally",
		grains.OnWrite(tallyAdd, add),
		grains.OnWrite(tallyStruct, func(s *struct{ Sum int }, t *grains.Turn, in order) (int, error) { return add(s, t, in.Amount) }),
	), grains.New("Total",
		grains.OnWrite(totalAdd, func(s *statesv1.Total, _ *grains.Turn, in *statesv1.Request) (*statesv1.Reply, error) {
			s.Value += in.GetAmount()
			return &statesv1.Reply{Value: s.GetValue()}, nil
		}),
	))
}

// BenchmarkKind measures a single write to a user's kind.
func BenchmarkKind(b *testing.B) {
	r := newRig(b, memory.New(256), withTallies(b))
	ctx := b.Context()
	spread(b, 1, func(int, int) {
		if _, err := tallyAdd.Call(ctx, r, "key", 1); err != nil {
			b.Error(err)
		}
	})
}

// BenchmarkMutexMap is the baseline for BenchmarkAdd. It does the same work on a map with sharded
// mutexes, which offers none of the guarantees.
func BenchmarkMutexMap(b *testing.B) {
	for _, size := range []struct{ callers, keys int }{{1, 1}, {1000, 1000}, {8, 1_000_000}} {
		b.Run(strconv.Itoa(size.callers)+"callers/"+strconv.Itoa(size.keys)+"keys", func(b *testing.B) {
			var shards [256]struct {
				sync.Mutex
				values map[string]int64
				_      [48]byte
			}
			keys := make([]string, size.keys)
			for i := range shards {
				shards[i].values = make(map[string]int64)
			}
			for i := range keys {
				keys[i] = "counter:" + strconv.Itoa(i)
				shards[keyspace.Shard(keys[i], 256)].values[keys[i]] = 0
			}
			spread(b, size.callers, func(caller, i int) {
				key := keys[(caller*7919+i*31)%size.keys]
				s := &shards[keyspace.Shard(key, 256)]
				s.Lock()
				s.values[key]++
				s.Unlock()
			})
		})
	}
}

// BenchmarkLeasedAdd is BenchmarkAdd with leases on the system clock. It shows the cost of reading
// that clock once per quantum.
func BenchmarkLeasedAdd(b *testing.B) {
	for _, size := range []struct{ callers, keys int }{{1, 1000}, {1000, 1000}, {1000, 1}} {
		b.Run(strconv.Itoa(size.callers)+"callers/"+strconv.Itoa(size.keys)+"keys", func(b *testing.B) {
			r := newLeased(b, memory.New(256), func(c *actors.Config) { c.Clock = nil })
			for shard := range r.shards {
				if _, err := r.Raise(b.Context(), []storage.Raise{{Shard: shard, Epoch: 1}}); err != nil {
					b.Fatal(err)
				}
				r.Serve(actors.Lease{Shard: shard, Epoch: 1, Until: math.MaxInt64})
			}
			keys := make([]string, size.keys)
			for i := range keys {
				keys[i] = "counter:" + strconv.Itoa(i)
				if _, err := r.counter(keys[i]).Add(b.Context(), 1); err != nil {
					b.Fatal(err)
				}
			}
			ctx := b.Context()
			spread(b, size.callers, func(caller, i int) {
				if _, err := r.counter(keys[(caller*7919+i*31)%size.keys]).Add(ctx, 1); err != nil {
					b.Error(err)
				}
			})
		})
	}
}

// finishGroup counts the commands that have not finished.
type finishGroup struct{ sync.WaitGroup }

func (g *finishGroup) Finished(places []uint32) { g.Add(-len(places)) }

const batchSize = 128

var measuredWrites = map[string]func(key string) *command{
	"add":    func(key string) *command { return commandAdd(key, 1) },
	"put":    func(key string) *command { return commandPut(key, string(make([]byte, 100))) },
	"kind":   func(key string) *command { return commandOf("Tally", "Add", key, 1) },
	"struct": func(key string) *command { return commandOf("Tally", "Struct", key, order{"sku-1", 1}) },
	"proto": func(key string) *command {
		return commandOf("Total", "Add", key, &statesv1.Request{Item: "sku-1", Amount: 1})
	},
}

// batchesOf loads 1,024 grains, and returns a function that runs one batch of numbered writes.
func batchesOf(tb testing.TB, r *rig, of func(key string) *command) func() {
	tb.Helper()
	const commands = 1024
	to, sessions := &batcher{rig: r}, make(map[uint32]*handles.Session)
	var all []op.Command
	for i := range commands {
		one := of(strconv.Itoa(i))
		shard := to.shardOf(one.key)
		if sessions[shard] == nil {
			sessions[shard] = &handles.Session{ID: to.mustOpen(tb, one.key)}
		}
		sessions[shard].Number++
		if err := to.single(*sessions[shard], one); err != nil {
			tb.Fatal(err)
		}
		all = append(all, to.batch(*sessions[shard], []*command{one}).List...)
	}
	tb.Cleanup(func() {
		if i := slices.IndexFunc(all, func(cmd op.Command) bool { return cmd.Left || cmd.Err != nil }); i >= 0 {
			tb.Errorf("command %d did not run in its batch: %v", i, all[i].Err)
		}
	})
	numbers := slices.Repeat([]uint64{commands}, 256)
	done := new(finishGroup)
	c := &op.Commands{List: all[:batchSize], Done: done}
	places, next := placesOf(c), 0
	return func() {
		c.List, next = all[next:][:batchSize], (next+batchSize)%commands
		for i := range c.List {
			cmd := &c.List[i]
			numbers[cmd.Shard]++
			cmd.Number = numbers[cmd.Shard]
			cmd.Settled = numbers[cmd.Shard] - 1
			cmd.Reply = cmd.Reply[:0]
		}
		done.Add(batchSize)
		to.SubmitCommands(c, places)
		done.Wait()
	}
}

// BenchmarkCommands measures the time that the runtime spends on one write in a batch of 128, whose
// keys are spread over 256 shards.
func BenchmarkCommands(b *testing.B) {
	for name, of := range measuredWrites {
		b.Run(name, func(b *testing.B) {
			run := batchesOf(b, newRig(b, memory.New(256), withMap, withTallies(b)), of)
			b.ResetTimer()
			b.ReportAllocs()
			for range b.N/batchSize + 1 {
				run()
			}
		})
	}
}
