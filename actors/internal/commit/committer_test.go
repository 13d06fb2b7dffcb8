package commit_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

var statuses = []storage.Status{storage.Done, storage.Refused, storage.Unclear, storage.Fenced}

// TestChangesDuringACommitFormOneGroup also checks that each shard of the group gets its own verdict.
func TestChangesDuringACommitFormOneGroup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		var groups [][]string
		store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			pass(time.Millisecond)
			var keys []string
			var verdicts []storage.Verdict
			for _, batch := range call.Batches {
				for _, r := range batch.Records {
					keys = append(keys, fmt.Sprintf("%d/%s", batch.Shard, r.Key))
				}
				verdicts = append(verdicts, storage.Verdict{Status: statuses[batch.Shard%4]})
			}
			groups = append(groups, keys)
			return verdicts
		})
		lanes, shards := start(t, store, 5)
		shards[4].write("first")
		synctest.Wait()
		var verdicts []<-chan storage.Status
		for _, s := range shards[:4] {
			verdicts = append(verdicts, s.write("a"))
		}
		shards[1].write("b") // after its shard's announcement
		for i, verdict := range verdicts {
			if got := <-verdict; got != statuses[i] {
				t.Errorf("shard %d has the verdict %v, want %v", i, got, statuses[i])
			}
		}
		if got, want := fmt.Sprint(groups), "[[4/first] [0/a 1/a 1/b 2/a 3/a]]"; got != want {
			t.Errorf("the groups are %s, want %s", got, want)
		}
		if lanes.Records() != 6 || lanes.Failed() != 3 {
			t.Errorf("counted %d records and %d failures, want 6 and 3", lanes.Records(), lanes.Failed())
		}
	})
}

func TestBusyShardDelaysNoOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.Durable(1)
		store.OnCommit(func(call faultstore.Commit) []storage.Verdict { return done(call.Batches) })
		_, shards := start(t, store, 2)
		shards[0].setBusy(true)
		busy := shards[0].write("a")
		idle := shards[1].write("b")
		synctest.Wait()
		if len(busy) != 0 || len(idle) != 1 {
			t.Fatalf("the busy shard has %d verdicts and the idle one %d, want 0 and 1", len(busy), len(idle))
		}
		shards[0].setBusy(false)
		synctest.Wait()
		if len(busy) != 1 {
			t.Error("the commit that the busy shard has submitted later has no verdict")
		}
	})
}

// lanedStore puts each shard into the lane that a function returns.
type lanedStore struct {
	faultstore.Witness

	lane func(shard uint32) int
}

func (l lanedStore) Lane(shard uint32) int { return l.lane(shard) }

func TestLaneThatHangsDelaysNoOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := lanedStore{faultstore.Witness{Store: faultstore.Durable(1)}, func(shard uint32) int { return int(shard) }}
		store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			if call.Batches[0].Shard == 0 {
				<-call.Context.Done()
			}
			return done(call.Batches)
		})
		_, shards := start(t, store, 2)
		hanging := shards[0].write("a")
		synctest.Wait()
		other := shards[1].write("b")
		synctest.Wait()
		if len(hanging) != 0 || len(other) != 1 {
			t.Errorf("the lanes have %d and %d verdicts, want 0 and 1", len(hanging), len(other))
		}
	})
}

// TestEveryWriteOnceAndInOrder has shards that are busy at random and keep changing their lanes, on a
// store with random delays and verdicts. The store must see each shard's writes once and in order, and
// each write must get the verdict that the store has given to it.
func TestEveryWriteOnceAndInOrder(t *testing.T) {
	t.Parallel()
	testEveryWriteOnceAndInOrder(t)
}

func testEveryWriteOnceAndInOrder(t *testing.T) {
	const shardCount, writes = 8, 60
	for seed := range seeds.Each(t, 20) {
		synctest.Test(t, func(t *testing.T) {
			var (
				mu      sync.Mutex
				random  = rand.New(rand.NewPCG(seed, 0))
				written [shardCount][]string
				moves   atomic.Int64
			)
			draw := func(n int) int {
				mu.Lock()
				defer mu.Unlock()
				return random.IntN(n)
			}
			store := lanedStore{
				Store: faultstore.WrapAs(faultstore.Durable(1), seed%2 == 0),
				lane:  func(shard uint32) int { return (int(shard) + int(moves.Add(1)/50)) % 2 },
			}
			store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
				pass(time.Duration(draw(3)) * time.Millisecond)
				verdicts := make([]storage.Verdict, len(call.Batches))
				for i, batch := range call.Batches {
					verdicts[i].Status = statuses[draw(len(statuses))]
					mu.Lock()
					for _, r := range batch.Records {
						written[batch.Shard] = append(written[batch.Shard], fmt.Sprint(string(r.Key), verdicts[i].Status))
					}
					mu.Unlock()
				}
				return verdicts
			})
			_, shards := start(t, store, shardCount)

			var callers sync.WaitGroup
			var answered [shardCount][]string
			for i, s := range shards {
				callers.Go(func() {
					key := func(n int) string { return fmt.Sprintf("%d/%d:", i, n) }
					var verdicts []<-chan storage.Status
					for n := range writes {
						s.setBusy(draw(3) == 0)
						verdicts = append(verdicts, s.write(key(n)))
						pass(time.Duration(draw(2000)) * time.Microsecond)
					}
					s.setBusy(false)
					for n, verdict := range verdicts {
						answered[i] = append(answered[i], fmt.Sprint(key(n), <-verdict))
					}
				})
			}
			callers.Wait()
			for i := range shards {
				if !slices.Equal(written[i], answered[i]) {
					t.Errorf("shard %d: the store has seen\n%v\nbut the writes were\n%v", i, written[i], answered[i])
				}
			}
		})
	}
}

func TestBufferIsReusedUnlessItIsLarge(t *testing.T) {
	t.Parallel()
	for bytes, reused := range map[int]bool{1 << 10: true, 2 << 20: false} {
		var b commit.Buffer
		b.Arena = append(b.Arena, make([]byte, bytes)...)
		b.Add(0, 1, false)
		if b.HasRoom() != reused {
			t.Errorf("with %d bytes: HasRoom is %t", bytes, !reused)
		}
		records := b.Records
		b.Reset()
		if len(b.Records)+len(b.Arena) > 0 || (cap(b.Arena) > 0) != reused {
			t.Errorf("after %d bytes: %d records, and %d of %d bytes", bytes, len(b.Records), len(b.Arena), cap(b.Arena))
		}
		if reused && records[0].Key != nil {
			t.Error("the empty buffer still refers to a record")
		}
	}
}
