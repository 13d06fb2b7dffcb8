package inspect

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

// A restore leaves a mark for each purge that it has undone; see record.RepeatDue. Until the grain's shard has
// repeated the purge, the store has data that nobody may see.

// repeatsTimeout is how long a read waits for those purges.
const repeatsTimeout = 5 * time.Second

// Repeats says whether the store may have such marks. No mark is added while a node has the store open.
type Repeats struct{ over atomic.Bool }

// Possible reports true until a search has found that the store has no marks. Any goroutine may call it.
func (r *Repeats) Possible() bool { return !r.over.Load() }

// findRepeat returns the key of a mark of a grain whose key has a prefix, or nil if there is none. An empty
// name stands for all kinds.
func (ins *Inspector) findRepeat(ctx context.Context, name, prefix string) ([]byte, error) {
	mark, err := ins.findKey(ctx, record.RepeatMarks())
	if err == nil && mark == nil {
		ins.Repeats.over.Store(true)
	}
	if mark == nil || name == "" {
		return mark, err
	}
	return ins.findKey(ctx, record.RepeatMark(record.PurgeMark(ins.kinds.StoredName(name), prefix)))
}

// findKey returns any key of any shard that has a prefix, or nil.
func (ins *Inspector) findKey(ctx context.Context, prefix []byte) ([]byte, error) {
	probes := make([]storage.Probe, ins.shards)
	for shard := range ins.shards {
		probes[shard] = storage.Probe{Shard: shard, From: prefix, To: record.PrefixEnd(prefix), Limit: 1}
	}
	var found atomic.Pointer[[]byte]
	err := ins.store.Survey(ctx, probes, func(_ int, key, _ []byte) { found.Store(new(bytes.Clone(key))) })
	if key := found.Load(); key != nil && err == nil {
		return *key, nil
	}
	return nil, err
}

// prepareToShow is like prepareScan for a scan that reveals the data of the grains with a kind and a prefix.
// It also waits until their purges have been repeated. An empty name stands for all kinds.
func (ins *Inspector) prepareToShow(ctx context.Context, name, prefix string) (context.Context, error) {
	for began := time.Now(); ; {
		reads, err := ins.prepareScan(ctx)
		if err != nil || !ins.Repeats.Possible() {
			return reads, err
		}
		mark, err := ins.findRepeat(reads, name, prefix)
		if err != nil || mark == nil {
			return reads, scanError(ctx, err)
		}
		if time.Since(began) > repeatsTimeout {
			t, _ := record.ParseTimerKey(mark)
			return nil, failure.New(failure.StoreUnavailable,
				"the purge of %s/%s has not been repeated since the restore; start a node with the program that has the kind, or drops it", t.Kind, t.Key).After(time.Second)
		}
		if !wake.After(deletionPoll, ctx.Done()) {
			return nil, ctx.Err()
		}
	}
}
