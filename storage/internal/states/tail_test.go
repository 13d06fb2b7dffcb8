package states

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// TestApplyOnManyWorkers compares a tail that gets whole payloads with one that gets an entry at a time. Some payloads
// have a row, or two batches of a shard. The test is not parallel, because it changes a setting of the process.
func TestApplyOnManyWorkers(t *testing.T) {
	defer parallel.Randomize(parallel.Randomize(true))
	const shards = 8
	random := rand.New(rand.NewPCG(1, 2))
	got, gotRows := NewTail(shards), make([]payload.Row, shards)
	want, wantRows := NewTail(shards), make([]payload.Row, shards)
	for round := range 200 {
		var content []byte
		for i := range 4 {
			shard := random.Uint32N(shards)
			epoch := wantRows[shard].Epoch
			entry := payload.AppendBatch(nil, &storage.Batch{Shard: shard, Epoch: epoch, Time: random.Int64(), Records: []storage.Record{
				{Key: []byte("a"), Value: fmt.Append(nil, round, i)},
				{Key: []byte("b"), Delete: random.IntN(2) == 0},
			}})
			if random.IntN(20) == 0 {
				entry = payload.AppendRowEntry(nil, shard, &payload.Row{Epoch: epoch + 1})
			}
			if _, err := want.Apply(wantRows, entry, want.Adopt(entry)); err != nil {
				t.Fatal(err)
			}
			content = append(content, entry...)
		}
		if _, err := got.Apply(gotRows, content, got.Adopt(content)); err != nil {
			t.Fatal(err)
		}
		for shard := range uint32(shards) {
			have := fmt.Sprint(gotRows[shard], got.Collect(nil, shard))
			if expected := fmt.Sprint(wantRows[shard], want.Collect(nil, shard)); have != expected {
				t.Fatalf("round %d: shard %d has %s, want %s", round, shard, have, expected)
			}
		}
	}

	content := payload.AppendBatch(nil, &storage.Batch{Shard: 0, Epoch: gotRows[0].Epoch + 1})
	content = payload.AppendBatch(content, &storage.Batch{Shard: 1, Epoch: gotRows[1].Epoch})
	if _, err := got.Apply(gotRows, content, got.Adopt(content)); err == nil {
		t.Error("a batch with a wrong epoch was applied")
	}
}
