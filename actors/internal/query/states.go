package query

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/storage"
)

// This file reads the states of the grains that the entries of an index name.

// hit is an entry of an index, and the grain that it names.
type hit struct {
	shard uint32
	// position is the entry's key after the prefix of its index: the value, followed by the grain's key.
	position []byte
	key      string
	// record is the grain's record, or nil if that has not been read yet. It may be the store's memory, and must not be modified.
	record []byte

	// readHits sets header and state, and present replaces state with its form for the client.
	header record.StateHeader
	state  []byte // empty if the grain has no state
	isJSON bool
	// later has the grain's further positions in a query that lists them.
	later [][]byte
}

// value returns the encoding of the value under which the grain was found. It is empty in the index of the keys.
func (h *hit) value() []byte { return h.position[:len(h.position)-len(h.key)] }

const (
	// hitBytes is the size of the states at which a page ends.
	hitBytes = 2 << 20
	// firstHits is the number of states that are read first, unless the kind's states have been large.
	firstHits = 128
	// groupBytes limits the states that are kept from one read, if they are much larger than the previous ones.
	groupBytes = 16 * hitBytes
	// remoteHits limits the states of one read over the network, which arrive before their size is known.
	remoteHits = 1024
)

var errGroupTooLarge = errors.New("scan: the states of a group are too large")

// readHits reads the records of the first hits, until they exceed hitBytes, and returns those hits. After
// them, it reads the markers of the given shards into marked.
func (s *Scanner) readHits(ctx context.Context, name string, hits []*hit, shards []uint32, marked markers) ([]*hit, error) {
	memo := s.memoOf(name)
	read, size, next := 0, 0, int(memo.firstHits.Load())
	for read < len(hits) && size < hitBytes {
		group := hits[read:min(read+next, len(hits))]
		var withGroup []uint32
		if read+len(group) == len(hits) {
			withGroup = shards
		}
		if err := s.readGroup(ctx, name, group, withGroup, marked); errors.Is(err, errGroupTooLarge) {
			next = (len(group) + 7) / 8
			continue
		} else if err != nil {
			return nil, err
		}
		shards = shards[len(withGroup):]
		for _, h := range group {
			if size < hitBytes {
				read++
				size += len(h.position) + len(h.state)
			}
		}
		typical := size/read + 1
		if first := int64(min(hitBytes/typical+1, firstHits)); first != memo.firstHits.Load() { // all processors share it
			memo.firstHits.Store(first)
		}
		if next = (hitBytes-size)/typical + 1; s.Remote {
			next = min(next, remoteHits)
		}
	}
	return hits[:read], s.readGroup(ctx, name, nil, shards, marked)
}

// readGroup reads the records of some hits, and then the markers of some shards.
func (s *Scanner) readGroup(ctx context.Context, name string, hits []*hit, shards []uint32, marked markers) error {
	if len(hits)+len(shards) == 0 {
		return nil
	}
	if len(shards) == s.Shards {
		switch err := s.gatherMarkers(ctx, name, marked); {
		case err == nil:
			shards, marked = nil, nil
		case !errors.Is(err, errors.ErrUnsupported):
			return err
		}
	}
	s.peek(ctx, name, hits)
	if err := s.surveyGroup(ctx, name, hits, shards, marked); err != nil {
		return err
	}
	held, err := s.cutHeaders(name, hits)
	switch {
	case err != nil || held == nil:
		return err
	case isolated(ctx):
		err = s.decideHolds(ctx, name, hits)
	default:
		if err = s.awaitHolds(ctx, name, held); err == nil {
			forgetRecords(hits)
			err = s.surveyGroup(ctx, name, hits, shards, marked) // the markers must be read after the states
			foresee(hits, held)
		}
	}
	if err == nil {
		_, err = s.cutHeaders(name, hits)
	}
	return err
}

// cutHeaders sets the header and the state of each hit from its record, and returns the grains that have holds. A grain that has
// expired gets neither a state nor entries.
func (s *Scanner) cutHeaders(name string, hits []*hit) (held []*heldKey, err error) {
	now := s.Time().UnixMilli()
	for _, h := range hits {
		if h.header, h.state, err = record.CutHeader(h.record); err != nil {
			return nil, unreadableState(name, h.key, err)
		}
		h.state, _ = kind.CutMark(h.state)
		if kind.Expired(h.state, now) {
			h.state, h.header.Entries = nil, nil
		}
		if h.header.Hold != nil {
			held = noteHold(held, h.shard, h.key, h.record)
		}
	}
	return held, nil
}

func forgetRecords(hits []*hit) {
	for _, h := range hits {
		h.record = nil
	}
}

// peekBuffer is the memory for one call of storage.Peeker.
type peekBuffer struct {
	keys   []byte
	probes [32]storage.Probe
	values [32][]byte
}

var peekBuffers = sync.Pool{New: func() any { return new(peekBuffer) }}

// peek gives the hits the records that the snapshot has in memory.
func (s *Scanner) peek(ctx context.Context, name string, hits []*hit) {
	store, ok := s.Records.(storage.Peeker)
	if !ok || len(hits) == 0 || !isolated(ctx) {
		return
	}
	b, _ := peekBuffers.Get().(*peekBuffer)
	defer peekBuffers.Put(b)
	for group := range slices.Chunk(hits, len(b.probes)) {
		b.keys = b.keys[:0]
		for i, h := range group {
			start := len(b.keys)
			b.keys = record.AppendStateKey(b.keys, name, h.key)
			b.probes[i].Shard, b.probes[i].From = h.shard, b.keys[start:]
		}
		values := b.values[:len(group)]
		store.Peek(ctx, b.probes[:len(group)], values)
		for i, h := range group {
			if h.record == nil {
				h.record = values[i]
			}
		}
		clear(values)
	}
}

// surveyGroup reads the records that some hits still lack, and then the markers of some shards.
func (s *Scanner) surveyGroup(ctx context.Context, name string, hits []*hit, shards []uint32, marked markers) error {
	type read struct {
		order uint64 // twice the shard, plus 1 for its marker
		hit   *hit   // nil for a marker
	}
	if len(shards) == 0 && !slices.ContainsFunc(hits, func(h *hit) bool { return h.record == nil }) {
		return nil
	}
	reads := make([]read, 0, len(hits)+len(shards))
	for _, h := range hits {
		if h.record == nil {
			reads = append(reads, read{2 * uint64(h.shard), h})
		}
	}
	for _, shard := range shards {
		reads = append(reads, read{2*uint64(shard) + 1, nil})
	}
	slices.SortFunc(reads, func(a, b read) int { // a store reads ascending keys faster
		if a.order != b.order || a.hit == nil {
			return cmp.Compare(a.order, b.order)
		}
		return cmp.Compare(a.hit.key, b.hit.key)
	})
	keys, markerKey := record.NewStateKeys(len(reads)), record.MarkerKey(name)
	probes := make([]storage.Probe, len(reads))
	for i, r := range reads {
		probes[i] = storage.Probe{Shard: uint32(r.order / 2), From: markerKey}
		if r.hit != nil {
			keys.Add(name, r.hit.key)
			probes[i].From = keys.Keys[len(keys.Keys)-1]
		}
	}
	memo := s.memoOf(name)
	var size atomic.Int64
	if len(shards) > 0 {
		clear(marked)
	}
	err := s.survey(ctx, probes, func(i int, _, value []byte) {
		if h := reads[i].hit; h == nil {
			marked[probes[i].Shard] = memo.marker(probes[i].Shard, value)
		} else if size.Add(int64(len(value))) <= groupBytes || len(hits) == 1 {
			h.record = bytes.Clone(value)
		}
	})
	if err == nil && size.Load() > groupBytes && len(hits) > 1 {
		forgetRecords(hits)
		return errGroupTooLarge
	}
	return err
}

// present converts the states of hits for a client.
func (s *Scanner) present(ctx context.Context, k kind.Indexer, hits []*hit, binary bool) error {
	var others []*hit
	for _, h := range hits {
		if state, isJSON := k.PresentAsStored(h.state, binary); state != nil {
			h.state = state
			h.isJSON = isJSON
		} else {
			others = append(others, h)
		}
	}
	return s.eachState(ctx, k.Name(), others, func(h *hit) error {
		state, isJSON, err := k.Present(bytes.Clone(h.state), binary) // the program's code must not get the store's memory
		if err != nil {
			return err
		}
		h.state = state
		h.isJSON = isJSON
		return nil
	})
}

// eachState calls a function for each hit that has a state. The function runs the program's code, so it has
// its own goroutine, which is abandoned if one state takes longer than DecodeTimeout.
func (s *Scanner) eachState(ctx context.Context, name string, hits []*hit, visit func(*hit) error) error {
	if len(hits) == 0 {
		return nil
	}
	var at atomic.Int64
	done := make(chan error, 1)
	go func() {
		err := errDecodeExits
		defer func() { done <- err }() // also runs after runtime.Goexit
		for i, h := range hits {
			at.Store(int64(i))
			if len(h.state) == 0 {
				continue
			}
			if failed := visit(h); failed != nil {
				err = failed
				return
			}
		}
		err = nil
	}()
	ticker := time.NewTicker(s.DecodeTimeout)
	defer ticker.Stop()
	for last := int64(0); ; last = at.Load() {
		select {
		case err := <-done:
			return unreadableState(name, hits[at.Load()].key, err)
		case <-ticker.C:
			if at.Load() == last {
				return unreadableState(name, hits[last].key, errDecodeHangs)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

var (
	errDecodeExits = errors.New("its Upgrade function, an index function or an unmarshaler has ended its goroutine")
	errDecodeHangs = errors.New("its Upgrade function, an index function or an unmarshaler did not return")
)

// unreadableState returns the error of a query that has met an unreadable state, or nil if err is nil.
func unreadableState(name, key string, err error) error {
	if err == nil {
		return nil
	}
	if e, ok := err.(*failure.Error); ok && e.Reason == failure.StateTooNew {
		return failure.New(e.Reason, "%s/%s %s", name, key, e.Message).After(time.Second)
	}
	return failure.Wrap(kind.ErrUnreadable, failure.Internal, "%s/%s cannot be read: %.500s; correct the program, or run quern grain delete", name, key, err)
}
