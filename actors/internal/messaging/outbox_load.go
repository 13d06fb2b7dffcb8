package messaging

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
)

// loadDelay is the pause after a failed load.
const loadDelay = time.Second

// Loaded reports whether the stored outbox has been loaded.
func (o *Outbox[M]) Loaded() bool { return o.loaded }

// Load starts to load the outbox, unless it is loaded or being loaded.
func (o *Outbox[M]) Load() {
	if o.loading || o.loaded {
		return
	}
	o.loading = true
	o.shard.Read(func(ctx context.Context) func() {
		found, err := read(ctx, o.shard)
		return func() { o.install(found, err) }
	})
}

// stored is an outbox as it was read from the store.
type stored[M any] struct {
	queues     map[uint32][]OutboxEntry[M]
	taken      record.Taken
	paused     int64
	hasParcels bool // an earlier owner has been allowed to write parcels
}

func read[M any](ctx context.Context, shard OutboxShard[M]) (stored[M], error) {
	found := stored[M]{queues: make(map[uint32][]OutboxEntry[M]), taken: make(record.Taken)}
	var broken error
	// The three tables are adjacent, so a single scan reads all three.
	err := host.Scan(ctx, shard, []byte{record.TableOutbox}, []byte{record.TablePause + 1}, func(key, value []byte) bool {
		switch {
		case key[0] == record.TableOutbox:
			broken = found.addParcel(shard, key, value)
		case key[0] == record.TableTaken && found.taken.Add(key, value):
			found.hasParcels = found.hasParcels || record.IsTakenBlockKey(key)
		case key[0] == record.TablePause && len(key) == 1 && len(value) == 8:
			found.paused = int64(binary.BigEndian.Uint64(value))
		default:
			broken = record.ErrKey
		}
		return broken == nil
	})
	for _, entries := range found.queues { // the keys of parcels are not in the order of each queue
		slices.SortFunc(entries, func(a, b OutboxEntry[M]) int { return cmp.Compare(a.Number, b.Number) })
	}
	return found, cmp.Or(err, broken)
}

func (found *stored[M]) addParcel(shard OutboxShard[M], key, value []byte) error {
	content, err := record.OutboxContent(key, value)
	if err != nil {
		return err
	}
	p := &parcel{key: slices.Clone(key), content: content}
	messages, err := record.AppendOutgoing(nil, key, content)
	if err != nil {
		return err
	}
	found.hasParcels = found.hasParcels || record.IsParcelKey(p.key)
	for _, m := range messages {
		e := OutboxEntry[M]{Number: m.Number}
		if e.Message, e.Bytes, err = shard.Decode(m.Message); err != nil {
			return err
		}
		e.enter(p, m.Message)
		found.queues[m.To] = append(found.queues[m.To], e)
	}
	return nil
}

// install merges the stored outbox into memory.
func (o *Outbox[M]) install(found stored[M], err error) {
	o.loading = false
	if err != nil {
		o.retryAt.Store(int64(time.Since(origin) + loadDelay))
		o.shard.Loaded(nil, err)
		return
	}
	o.loaded = true
	o.parcels.inUse = o.parcels.inUse || found.hasParcels
	o.origins.install(found.taken)
	o.pause = pause{since: found.paused, stored: found.paused}
	var added []OutboxEntry[M]
	for to, entries := range found.queues {
		// The messages that were added during the load have higher numbers than those of earlier
		// activations, and the scan may have seen some of them.
		q := o.queueTo(to)
		entries = slices.DeleteFunc(entries, func(e OutboxEntry[M]) bool { return q.index(e.Number) >= 0 })
		if to != record.Carryover {
			added = append(added, entries...)
		}
		q.entries = slices.Concat(entries, q.entries)
		q.committed += len(entries)
		q.encoded += len(entries)
	}
	o.trimCarryover()
	o.carryover.rewind()
	for i := range added {
		o.count(&added[i], 1)
	}
	for _, q := range o.queues {
		o.markReady(q)
	}
	o.shard.Loaded(added, nil)
}

// index returns the index of the entry with the given number, or -1.
func (q *OutboxQueue[M]) index(number uint64) int {
	at, found := slices.BinarySearchFunc(q.entries, number, func(e OutboxEntry[M], number uint64) int {
		return cmp.Compare(e.Number, number)
	})
	if !found {
		return -1
	}
	return at
}
