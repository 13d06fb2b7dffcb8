package storagetest

import (
	"errors"
	"math/rand/v2"
	"strings"

	"github.com/quern-io/quern/storage"
)

// testStamps writes and deletes keys in random shards of a storage.Stamper, through its checkpoints and a restart. No stamp may
// return after a write to its prefixes, and other writes must usually leave it alone.
func testStamps(f *fixture) {
	prefixes := [][]byte{[]byte("ia"), []byte("r")}
	if _, err := storage.Stamps(f.ctx, f.store, prefixes); errors.Is(err, errors.ErrUnsupported) {
		return
	}
	type placed struct {
		storage.Stamp

		shard uint32
	}
	for shard := range uint32(Shards) {
		f.raise(shard, 1)
	}
	random := rand.New(rand.NewPCG(f.target.Seed, 10))
	var writes [Shards]int
	writesAt := make(map[placed]int)
	kept := 0
	for step := range 200 {
		shard, key := random.Uint32N(Shards), []string{"i", "ia", "iab", "ib", "r", "s"}[random.IntN(6)]
		f.commit(shard, 1, []storage.Record{set(key, strings.Repeat("v", 500)), del(key)}[random.IntN(2)])
		if strings.HasPrefix(key, "ia") || key == "r" {
			writes[shard]++
		}
		if step == 100 && f.target.Durable {
			f.reopen()
		}
		stamps, err := storage.Stamps(f.ctx, f.store, prefixes)
		if err != nil || len(stamps) != Shards {
			f.Fatalf("got %d stamps, %v", len(stamps), err)
		}
		for i, stamp := range stamps {
			at := placed{stamp, uint32(i)}
			before, known := writesAt[at]
			if stamp == (storage.Stamp{}) || (known && before != writes[i]) {
				f.Fatalf("shard %d has the stamp %v after %d writes, and had it after %d", i, stamp, writes[i], before)
			}
			if known && at.shard == shard {
				kept++
			}
			writesAt[at] = writes[i]
		}
	}
	if kept == 0 {
		f.Error("every write has changed the stamp of its shard")
	}
}
