package states

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/storage/internal/payload"
)

const (
	// ChunkSize is the number of bytes that a tail allocates at a time.
	ChunkSize    = 1 << 20
	minChunkSize = 32 << 10
	minSlots     = 8
	chunkShift   = 32
)

// Tail holds the records that are not in Pebble yet: the latest value of each key written to the
// journal since the last checkpoint. Journal frames are built in the tail's chunks and stay there.
// The hash tables refer to the records in the chunks by offset rather than by pointer, so the
// garbage collector has nothing to scan.
//
// A single writer calls Room, Accept, Adopt and Apply, while any number of readers look up
// records. A frozen tail has no writer.
type Tail struct {
	shards []shardTail
	// chunks is append-only, and accepted bytes never change.
	chunks atomic.Pointer[[][]byte]

	// chunkBytes is the size of a new chunk. Writer only.
	chunkBytes int
	// used is the number of accepted bytes in the last chunk. Writer only.
	used int
	// bytes is the total number of accepted bytes.
	bytes atomic.Int64
	// applier is reused by Apply to avoid an allocation. Writer only.
	applier applier
	// batches holds the batches of the payload that Apply is spreading, and indexing is the loop over them.
	// hasBatch marks their shards. Writer only.
	batches  []placedBatch
	indexing parallel.Loop
	hasBatch []bool

	// applying is held during Apply, and guards applied, which is the ref of the last byte of the latest payload.
	applying sync.Mutex
	applied  uint64
	// isolated counts the readers that have a limit; see isolate.go. It rises only while applying is held.
	isolated atomic.Int32
	// global has the global indexes that have been read, and counters has the counters of stamps. They are replaced only while applying is held.
	global   atomic.Pointer[[]*tailIndex]
	counters atomic.Pointer[[]*writeCounter]

	// passed counts the deletions that slow scans have passed while the tail was active.
	passed atomic.Int64
	// weight is replaced as a whole, because a failed DB shares its tails with its successor.
	weight atomic.Pointer[weight]
}

// shardTail is one shard's hash table. It uses open addressing with linear probing and is at most
// three quarters full.
type shardTail struct {
	mu    sync.RWMutex
	slots []slot
	count int
	// added holds the refs of the keys that have not been inserted into the field order yet. The
	// slice is nil until the shard is scanned.
	added []uint64
	// superseded maps the ref of a record to that of the previous record with its key. It is nil unless the
	// latest batch was applied while the tail had isolated readers.
	superseded map[uint64]uint64

	order order // has its own lock, which is taken before mu
}

// slot is an entry of the hash table. The slot is empty if ref is 0, which is unambiguous because
// chunk 0 starts with a frame or file header, never with a record.
type slot struct {
	hash uint64
	ref  uint64
}

// NewTail returns an empty tail.
func NewTail(shards int) *Tail {
	t := &Tail{shards: make([]shardTail, shards), chunkBytes: ChunkSize, hasBatch: make([]bool, shards)}
	t.indexing.Body = t.applyBatch
	t.chunks.Store(&[][]byte{})
	t.weight.Store(&weight{})
	t.global.Store(&[]*tailIndex{})
	t.counters.Store(&[]*writeCounter{})
	return t
}

// Room returns an empty slice with capacity n at the end of the tail's memory. The next call to
// Room discards the slice's contents unless Accept is called first.
func (t *Tail) Room(n int) []byte {
	chunks := *t.chunks.Load()
	if len(chunks) == 0 || len(chunks[len(chunks)-1])-t.used < n {
		t.addChunk(make([]byte, max(t.chunkBytes, n)))
		t.used = 0
		chunks = *t.chunks.Load()
	}
	last := chunks[len(chunks)-1]
	return last[t.used : t.used : t.used+n]
}

// addChunk makes b the last chunk.
func (t *Tail) addChunk(b []byte) {
	chunks := slices.Concat(*t.chunks.Load(), [][]byte{b})
	t.chunks.Store(&chunks)
}

// Accept keeps the first n bytes of the slice that Room last returned, and returns the location of
// those bytes in the tail, called a ref.
func (t *Tail) Accept(n int) uint64 {
	ref := uint64(len(*t.chunks.Load())-1)<<chunkShift | uint64(t.used)
	t.used += n
	t.bytes.Add(int64(n))
	return ref
}

// Adopt makes the content of a journal file the last chunk and returns that chunk's location in
// the tail.
func (t *Tail) Adopt(file []byte) uint64 {
	t.addChunk(file)
	t.used = len(file)
	return uint64(len(*t.chunks.Load())-1) << chunkShift
}

// Bytes returns the total number of accepted bytes.
func (t *Tail) Bytes() int64 { return t.bytes.Load() }

// at returns the bytes from the location ref to the end of that location's chunk.
func at(chunks [][]byte, ref uint64) []byte {
	return chunks[ref>>chunkShift][ref&(1<<chunkShift-1):]
}

// keyAt returns the key of the record at ref.
func keyAt(chunks [][]byte, ref uint64) []byte {
	key, _, _, _, _ := payload.DecodeRecord(at(chunks, ref))
	return key
}

// deletedAt reports whether the record at ref is a deletion.
func deletedAt(chunks [][]byte, ref uint64) bool {
	_, _, deleted, _, _ := payload.DecodeRecord(at(chunks, ref))
	return deleted
}

// get returns the value of key. The result found reports whether the tail has a record for the
// key, and the result deleted reports whether that record is a deletion. The value never changes,
// so the caller may keep the value.
func (t *Tail) get(shard uint32, hash uint64, key []byte, limit uint64) (value []byte, deleted, found bool) {
	s := &t.shards[shard]
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.get(*t.chunks.Load(), hash, key, limit)
}

// get implements Tail.get. s.mu must be held.
func (s *shardTail) get(chunks [][]byte, hash uint64, key []byte, limit uint64) (value []byte, deleted, found bool) {
	if s.count == 0 {
		return nil, false, false
	}
	mask := uint64(len(s.slots) - 1)
	for i := hash & mask; s.slots[i].ref != 0; i = (i + 1) & mask {
		if s.slots[i].hash != hash {
			continue
		}
		k, v, deleted, _, _ := payload.DecodeRecord(at(chunks, s.slots[i].ref))
		if !bytes.Equal(k, key) {
			continue
		}
		ref := s.visible(s.slots[i].ref, limit)
		if ref == 0 {
			break
		}
		if ref != s.slots[i].ref {
			_, v, deleted, _, _ = payload.DecodeRecord(at(chunks, ref))
		}
		return v, deleted, true
	}
	return nil, false, false
}

// put maps key to ref, and returns the key's previous ref, or 0. s.mu must be held.
func (s *shardTail) put(chunks [][]byte, hash uint64, key []byte, ref uint64) (previous uint64) {
	if s.count*4 >= len(s.slots)*3 {
		s.grow()
	}
	mask := uint64(len(s.slots) - 1)
	i := hash & mask
	for ; s.slots[i].ref != 0; i = (i + 1) & mask {
		if s.slots[i].hash == hash && bytes.Equal(keyAt(chunks, s.slots[i].ref), key) {
			previous = s.slots[i].ref
			if s.superseded != nil {
				s.superseded[ref] = previous
			}
			s.slots[i].ref = ref
			return previous
		}
	}
	s.slots[i] = slot{hash: hash, ref: ref}
	s.count++
	if s.added != nil {
		s.added = append(s.added, ref)
	}
	return 0
}

func (s *shardTail) grow() {
	old := s.slots
	s.slots = make([]slot, max(minSlots, 2*len(old)))
	for _, e := range old {
		if e.ref != 0 {
			s.insert(e)
		}
	}
}

// insert adds a key that is not in the table yet.
func (s *shardTail) insert(e slot) {
	mask := uint64(len(s.slots) - 1)
	i := e.hash & mask
	for s.slots[i].ref != 0 {
		i = (i + 1) & mask
	}
	s.slots[i] = e
}

// Item is one record of a tail. An Item's memory never changes.
type Item struct {
	// prefix speeds up comparisons. The field holds the first bytes of the key, skipping the bytes
	// that all keys being sorted have in common.
	prefix uint64

	Key, Value []byte
	Deleted    bool
	shard      uint32 // is set only in a global index
}

func itemAt(chunks [][]byte, ref uint64) Item {
	k, v, deleted, _, _ := payload.DecodeRecord(at(chunks, ref))
	return Item{Key: k, Value: v, Deleted: deleted}
}

func keyPrefix(key []byte) uint64 {
	if len(key) >= 8 {
		return binary.BigEndian.Uint64(key)
	}
	var b [8]byte
	copy(b[:], key)
	return binary.BigEndian.Uint64(b[:])
}

// Collect appends the records of a shard to items, in key order.
func (t *Tail) Collect(items []Item, shard uint32) []Item {
	s := &t.shards[shard]
	start := len(items)
	s.mu.RLock()
	chunks := *t.chunks.Load()
	for _, e := range s.slots {
		if e.ref != 0 {
			items = append(items, itemAt(chunks, e.ref))
		}
	}
	s.mu.RUnlock()
	sortItems(items[start:])
	return items
}

func sortItems(items []Item) {
	if len(items) == 0 {
		return
	}
	first := items[0].Key
	shared := len(first)
	for i := range items {
		shared = sharedPrefix(first[:shared], items[i].Key)
	}
	for i := range items {
		items[i].prefix = keyPrefix(items[i].Key[shared:])
	}
	slices.SortFunc(items, compareItems)
}

// sharedPrefix returns the length of the longest common prefix.
func sharedPrefix(a, b []byte) int {
	n := min(len(a), len(b))
	for i := range n {
		if a[i] != b[i] {
			return i
		}
	}
	return n
}

func compareItems(a, b Item) int {
	if c := cmp.Compare(a.prefix, b.prefix); c != 0 {
		return c
	}
	return bytes.Compare(a.Key, b.Key)
}

// Apply applies the entries of a payload to the tail and to rows. ref is the payload's location in
// the tail. Each shard's batch becomes visible atomically, and different shards in any order. Apply fails
// only if the payload is malformed or inconsistent with rows. The result named "ended" reports whether
// the payload contained an end entry.
func (t *Tail) Apply(rows []payload.Row, content []byte, ref uint64) (ended bool, err error) {
	t.applying.Lock()
	defer t.applying.Unlock()
	if len(content) > 0 {
		t.applied = ref + uint64(len(content)) - 1
	}
	t.applier = applier{shards: t.shards, rows: rows, ref: ref, chunks: *t.chunks.Load(), isolated: t.isolated.Load() > 0}
	t.applier.global = *t.global.Load()
	t.applier.counters = *t.counters.Load()
	if !parallel.Enabled() || !t.split(content) {
		err = t.applier.walk(content)
		return t.applier.ended, err
	}
	t.indexing.Run(len(t.batches))
	for i := range t.batches {
		err = cmp.Or(err, t.batches[i].err)
	}
	return false, err
}

// placedBatch is a batch of a payload, with an applier for its location.
type placedBatch struct {
	entry   []byte
	applier applier
	err     error
}

// split divides a payload into t.batches. It returns false unless all entries are batches of different shards,
// because the order of any other entries matters.
func (t *Tail) split(content []byte) bool {
	t.batches = t.batches[:0]
	clear(t.hasBatch)
	a := t.applier
	for len(content) > 0 {
		b, rest, ok := payload.CutBatch(content)
		if !ok || b.Shard >= uint32(len(t.hasBatch)) || t.hasBatch[b.Shard] {
			return false
		}
		t.hasBatch[b.Shard] = true
		t.batches = append(t.batches, placedBatch{entry: b.Entry, applier: a})
		a.ref += uint64(len(b.Entry))
		content = rest
	}
	return true
}

func (t *Tail) applyBatch(_, i int) {
	b := &t.batches[i]
	b.err = b.applier.walk(b.entry)
}

// applier implements payload.Visitor for Apply.
type applier struct {
	shards   []shardTail
	rows     []payload.Row
	ref      uint64 // where the payload is stored
	chunks   [][]byte
	cur      *shardTail // the shard that is currently locked
	shard    uint32     // the number of cur
	global   []*tailIndex
	counters []*writeCounter
	ended    bool
	isolated bool // the tail has isolated readers
}

func (a *applier) walk(content []byte) error {
	defer a.unlock()
	return payload.Walk(content, a)
}

func (a *applier) unlock() {
	if a.cur != nil {
		a.cur.mu.Unlock()
		a.cur = nil
	}
}

func (a *applier) Batch(shard uint32, epoch uint64, time int64, _ int) error {
	a.unlock()
	if int(shard) >= len(a.rows) {
		return fmt.Errorf("shard %d out of range, shard count %d", shard, len(a.rows))
	}
	r := &a.rows[shard]
	if r.Epoch != epoch {
		return fmt.Errorf("shard %d has epoch %d, but its batch has epoch %d", shard, r.Epoch, epoch)
	}
	r.Time = time
	a.cur, a.shard = &a.shards[shard], shard
	a.cur.mu.Lock()
	if !a.isolated {
		a.cur.superseded = nil
	} else if a.cur.superseded == nil {
		a.cur.superseded = make(map[uint64]uint64)
	}
	return nil
}

func (a *applier) Record(offset int, key []byte) {
	for _, c := range a.counters {
		c.note(a.shard, key)
	}
	ref := a.ref + uint64(offset)
	previous := a.cur.put(a.chunks, xxhash.Sum64(key), key, ref)
	for _, o := range a.global {
		if bytes.HasPrefix(key, o.prefix) && (previous == 0 || deletedAt(a.chunks, previous) != deletedAt(a.chunks, ref)) {
			o.add(placedRef{a.shard, ref})
		}
	}
}

func (a *applier) Row(shard uint32, r payload.Row) error {
	a.unlock()
	if int(shard) >= len(a.rows) {
		return fmt.Errorf("row of shard %d out of range, shard count %d", shard, len(a.rows))
	}
	a.rows[shard] = r
	return nil
}

func (a *applier) End() { a.ended = true }
