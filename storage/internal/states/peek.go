package states

import (
	"bytes"
	"context"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/sys/prefetch"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// A lookup in memory mostly waits for the processor's cache to load a slot of a hash table, and then the record. So Peek requests the
// slots of all keys, then the records that their hashes make likely, and only then compares the keys. The waits then overlap.

const (
	// peekGroup is the number of lookups whose waits overlap.
	peekGroup = 32
	// usualRecord is the number of bytes that are requested of a record, whose size is not known yet.
	usualRecord = 320
)

// Peek implements storage.Peeker for the snapshot in a context.
func Peek(ctx context.Context, probes []storage.Probe, values [][]byte) {
	d, ok := storage.SnapshotOf(ctx).(*DB)
	if !ok {
		clear(values)
		return
	}
	t := d.tails.Load()
	for start := 0; start < len(probes); start += peekGroup {
		t.peek(probes[start:min(start+peekGroup, len(probes))], values[start:])
	}
}

// peek is Peek for at most peekGroup probes.
func (t *tails) peek(probes []storage.Probe, values [][]byte) {
	var hashes [peekGroup]uint64
	for i := range probes {
		hashes[i] = xxhash.Sum64(probes[i].From)
		t.active.prefetchSlot(probes[i].Shard, hashes[i])
		t.rows.prefetchSlot(probes[i].Shard, hashes[i])
	}
	for i := range probes {
		values[i] = t.likelyRecord(probes[i].Shard, hashes[i])
		prefetchBytes(values[i][:min(len(values[i]), usualRecord)])
	}
	for i := range probes {
		key, value, _, _, ok := payload.DecodeRecord(values[i])
		if !ok || !bytes.Equal(key, probes[i].From) {
			value = nil // a read also tells keys with the same hash apart
		}
		values[i] = value
	}
}

// likelyRecord returns the memory that begins with a record whose key has a hash, or nil. It takes the newest source that has any
// such record, so the record is the snapshot's latest one of its key.
func (t *tails) likelyRecord(shard uint32, hash uint64) []byte {
	record := t.active.likelyRecord(shard, hash, t.limit)
	if record == nil && t.frozen != nil {
		record = t.frozen.likelyRecord(shard, hash, noLimit)
	}
	if record == nil {
		record = t.rows.likelyRecord(shard, hash)
	}
	return record
}

// likelyRecord is like tails.likelyRecord for the records of one tail that lie below a limit.
func (t *Tail) likelyRecord(shard uint32, hash, limit uint64) []byte {
	s := &t.shards[shard]
	s.mu.RLock()
	defer s.mu.RUnlock()
	mask := uint64(len(s.slots) - 1)
	for i := hash & mask; s.count > 0 && s.slots[i].ref != 0; i = (i + 1) & mask {
		if s.slots[i].hash != hash {
			continue
		}
		if ref := s.visible(s.slots[i].ref, limit); ref != 0 {
			return at(*t.chunks.Load(), ref)
		}
	}
	return nil
}

// prefetchSlot requests the memory that likelyRecord reads.
func (t *Tail) prefetchSlot(shard uint32, hash uint64) {
	s := &t.shards[shard]
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.count > 0 {
		prefetch.Lines(unsafe.Pointer(&s.slots[hash&uint64(len(s.slots)-1)])) //nolint:gosec // nothing reads through the pointer
	}
}

// prefetchBytes requests all of b.
func prefetchBytes(b []byte) {
	const lineBytes = 64
	var lines [8]unsafe.Pointer
	for at := 0; at < len(b); {
		n := 0
		for ; n < len(lines) && at < len(b); n++ {
			lines[n] = unsafe.Pointer(&b[at]) //nolint:gosec // nothing reads through the pointer
			at += lineBytes
		}
		prefetch.Lines(lines[:n]...)
	}
}
