package memory

import (
	"context"
	"slices"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/storage"
)

// snapshot has an element for each shard, which that shard's mutex guards. The element is nil until the shard changes.
type snapshot struct{ shards []*pastShard }

// pastShard holds what commits have changed in a shard since a snapshot.
type pastShard struct {
	order *btreemap.BTreeMap[string, struct{}]
	// records has the earlier value of each key that has been written, or nil if the key had no record.
	records map[string]*[]byte
}

// Isolate implements [storage.Isolator]. The snapshot covers commits, but not a shard that is emptied or received.
func (s *Store) Isolate(ctx context.Context, read func(context.Context) error) error {
	taken := &snapshot{shards: make([]*pastShard, len(s.shards))}
	s.isolating.Lock()
	s.snapshots = append(s.snapshots, taken)
	s.isolating.Unlock()
	defer func() {
		s.isolating.Lock()
		defer s.isolating.Unlock()
		s.snapshots = slices.DeleteFunc(s.snapshots, func(other *snapshot) bool { return other == taken })
	}()
	return read(storage.WithSnapshot(ctx, taken))
}

// preserve saves the records that a batch is about to replace. sh.mu must be held.
func (taken *snapshot) preserve(sh *shard, b *storage.Batch) {
	past := taken.shards[b.Shard]
	if past == nil {
		sh.sort()
		past = &pastShard{order: sh.order.Clone(), records: make(map[string]*[]byte)}
		taken.shards[b.Shard] = past
	}
	for i := range b.Records {
		key := string(b.Records[i].Key)
		if _, saved := past.records[key]; saved {
			continue
		}
		past.records[key] = nil
		if value := sh.records[key]; value != nil {
			past.records[key] = new(*value)
		}
	}
}

// view is a shard as one reader sees it.
type view struct {
	*shard

	number   uint32
	snapshot *snapshot // nil if the reader sees the latest commits
}

func (s *Store) view(ctx context.Context, shard uint32) view {
	taken, _ := storage.SnapshotOf(ctx).(*snapshot)
	return view{shard: &s.shards[shard], number: shard, snapshot: taken}
}

func (v view) past() *pastShard {
	if v.snapshot == nil {
		return nil
	}
	return v.snapshot.shards[v.number]
}

// value returns the value of a key, or nil. v.mu must be held.
func (v view) value(key string) *[]byte {
	if past := v.past(); past != nil {
		if value, changed := past.records[key]; changed {
			return value
		}
	}
	return v.records[key]
}

// keys returns the keys in order. v.mu must be held for writing.
func (v view) keys() *btreemap.BTreeMap[string, struct{}] {
	if past := v.past(); past != nil {
		return past.order
	}
	v.sort()
	return v.order
}
