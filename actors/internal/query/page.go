package query

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

const (
	// pageBytes limits the total size of the records that are read for a page.
	pageBytes = 8 << 20
	// A shard may exceed its share of pageBytes until it has read fewRecords records or fewBytes
	// bytes. A page ends where the shortest shard's chunk ends, so reading only one record per
	// shard would give pages with a single key.
	fewRecords, fewBytes = 4, 256 << 10
	// typicalSuffix is the number of bytes to reserve for the part of a key after the prefix.
	typicalSuffix = 16
)

// page holds the records that follow the previous page. List reuses pages, because allocating a
// page would dominate the cost of List when the heap is large.
type page struct {
	chunks []chunk
	order  []position // the positions of the records, sorted by key
}

// entry is a key and its stored state.
type entry struct {
	key   string
	state []byte
	more  bool // see chunk
}

// chunk holds the records that one table of one shard contributes to a page, in key order.
type chunk struct {
	// more is true if the keys were found in a table other than the state table.
	more      bool
	keys      string // concatenated
	buffer    []byte // reused for building keys
	states    []byte // concatenated
	ends      []recordEnd
	truncated bool // the shard has further records
}

// recordEnd holds the offsets at which a record ends in the keys and states of its chunk.
type recordEnd struct{ key, state uint32 }

// A position locates a record in the chunks of a page. The struct has no pointers, so that positions
// sort quickly.
type position struct {
	head         uint64 // the start of the key after the prefix that all keys share; see keyHead
	chunk, index uint32
}

// at returns the ith record in key order. The record's state is valid only until the chunks
// are read again, but the record's key may be retained.
func (p *page) at(i int) entry { return p.chunks[p.order[i].chunk].at(int(p.order[i].index)) }

func (p *chunk) at(i int) entry {
	var start recordEnd
	if i > 0 {
		start = p.ends[i-1]
	}
	end := p.ends[i]
	return entry{p.keys[start.key:end.key], p.states[start.state:end.state:end.state], p.more}
}

// surveyedStates limits the states that one survey reads, because their sizes are not known in advance.
const surveyedStates = 512

// A stateScan passes the states that one shard has for a page to yield, in order, until that returns false.
type stateScan func(yield func(key, value []byte) bool) error

// stateKeys returns the range of the states that a page can have.
func stateKeys(name string, q *Query) (from, to []byte) {
	prefix := record.AppendStateKey(nil, name, q.Prefix)
	from, to = prefix, record.PrefixEnd(prefix)
	if q.After != "" {
		if start := append(record.AppendStateKey(nil, name, q.After), 0); bytes.Compare(start, from) > 0 {
			from = start
		}
	}
	return from, to
}

// readStates reads one shard's states for a page into p.
func (s *Scanner) readStates(ctx context.Context, shard uint32, name string, q *Query, p *chunk) error {
	from, to := stateKeys(name, q)
	return s.fillChunk(ctx, shard, name, q, p, func(yield func(key, value []byte) bool) error {
		return s.Records.Scan(ctx, shard, from, to, yield)
	})
}

// readAllStates is like readStates for all shards, each of which has one chunk.
func (s *Scanner) readAllStates(ctx context.Context, name string, q *Query, chunks []chunk) error {
	limit := recordsPerShard(q.Most, s.Shards) + 1 // the last one shows that the chunk is truncated
	if !s.distant() || surveyedStates/limit <= remoteReaders {
		return s.scanAllStates(ctx, name, q, chunks)
	}
	from, to := stateKeys(name, q)
	for shards := range slices.Chunk(s.allShards(), surveyedStates/limit) {
		found := make([][]storage.Record, len(shards))
		probes := inShards(shards, storage.Probe{From: from, To: to, Limit: limit, Values: true})
		err := s.survey(ctx, probes, func(i int, key, value []byte) { found[i] = append(found[i], cloneRecord(key, value)) })
		if err != nil {
			return err
		}
		err = s.each(len(shards), func(i int) error {
			return s.fillChunk(ctx, shards[i], name, q, &chunks[shards[i]], scanOf(found[i]))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func scanOf(records []storage.Record) stateScan {
	return func(yield func(key, value []byte) bool) error {
		for _, r := range records {
			if !yield(r.Key, r.Value) {
				break
			}
		}
		return nil
	}
}

// fillChunk puts one shard's states for a page into p.
func (s *Scanner) fillChunk(ctx context.Context, shard uint32, name string, q *Query, p *chunk, scan stateScan) error {
	named := len(record.AppendStateKey(nil, name, ""))
	most, mostBytes := recordsPerShard(q.Most, s.Shards), pageBytes/s.Shards
	keys := slices.Grow(p.buffer[:0], most*(len(q.Prefix)+typicalSuffix))
	p.states = p.states[:0]
	p.ends = slices.Grow(p.ends[:0], most)
	p.truncated = false
	var held []*heldKey
	split := false
	err := scan(func(key, value []byte) bool {
		p.truncated = len(p.ends) >= most || (len(keys)+len(p.states) >= mostBytes && (len(p.ends) >= fewRecords || len(p.states) >= fewBytes))
		if p.truncated {
			return false
		}
		split = split || record.HasFragments(name, value)
		held = noteHold(held, shard, key[named:], value)
		keys, p.states = append(keys, key[named:]...), append(p.states, record.WithoutHeader(value)...)
		p.ends = append(p.ends, recordEnd{uint32(len(keys)), uint32(len(p.states))})
		return true
	})
	p.keys, p.buffer = string(keys), keys
	if err == nil && split {
		err = s.completeChunk(ctx, shard, name, p)
	}
	if err == nil && held != nil {
		err = s.awaitHolds(ctx, name, held)
		p.replaceStates(held)
	}
	return err
}

// replaceStates gives some keys, which are in order, the states that they have after their holds.
func (p *chunk) replaceStates(held []*heldKey) {
	states, ends := make([]byte, 0, len(p.states)), slices.Clone(p.ends)
	for i := range ends {
		e := p.at(i)
		if len(held) > 0 && held[0].key == e.key {
			e.state = record.WithoutHeader(held[0].record)
			held = held[1:]
		}
		states = append(states, e.state...)
		ends[i].state = uint32(len(states))
	}
	p.states, p.ends = states, ends
}

// recordsPerShard returns how many records to read from each shard to fill a page with the given
// number of keys. Hashing spreads keys randomly, so the mean plus three standard deviations fills
// nearly every page.
func recordsPerShard(most, shards int) int {
	share := float64(most) / float64(shards)
	return int(share+3*math.Sqrt(share)) + 4
}

// merge sorts the records of all chunks by key. It stops at the lowest key at which a truncated
// chunk ends, because records after that key may be missing. It returns true if no chunk was
// truncated. Among records with the same key, a record whose field more is set comes first.
func (p *page) merge() (complete bool) {
	chunks, complete := p.chunks, true
	var first, last, end string
	n := 0
	for i := range chunks {
		c := &chunks[i]
		if len(c.ends) == 0 {
			continue
		}
		low, high := c.at(0).key, c.at(len(c.ends)-1).key
		if n == 0 || low < first {
			first = low
		}
		last = max(last, high)
		if c.truncated && (complete || high < end) {
			complete, end = false, high
		}
		n += len(c.ends)
	}
	if !complete {
		last = end
	}
	shared := 0
	for shared < min(len(first), len(last)) && first[shared] == last[shared] {
		shared++
	}
	order := slices.Grow(p.order[:0], n)
	for i := range chunks {
		for j := range chunks[i].ends {
			key := chunks[i].at(j).key
			if key > last {
				break
			}
			order = append(order, position{keyHead(key[shared:]), uint32(i), uint32(j)})
		}
	}
	slices.SortFunc(order, func(a, b position) int {
		if a.head != b.head {
			return cmp.Compare(a.head, b.head)
		}
		one, other := chunks[a.chunk].at(int(a.index)), chunks[b.chunk].at(int(b.index))
		if one.key == other.key && one.more {
			return -1
		}
		return cmp.Compare(one.key, other.key)
	})
	p.order = order
	return complete
}

// keyHead returns the first 8 bytes of a key as a number that sorts in the same order.
func keyHead(key string) (n uint64) {
	if len(key) >= 8 {
		return binary.BigEndian.Uint64([]byte(key[:8]))
	}
	for i := range 8 {
		n <<= 8
		if i < len(key) {
			n |= uint64(key[i])
		}
	}
	return n
}
