package scan

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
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

	// readHits sets envelope and state, and present replaces state with its form for the client.
	envelope record.Envelope
	state    []byte // empty if the grain has no state
	isJSON   bool
}

const (
	// hitBytes is the size of the states at which a page ends.
	hitBytes = 2 << 20
	// firstHits is the number of states that are read before their typical size is known.
	firstHits = 128
)

// readHits reads the records of the first hits, until they exceed hitBytes, and returns those hits.
// Together with the last of them, it reads the markers of the given shards, and passes those to a function.
func (s *Scanner) readHits(ctx context.Context, name string, hits []*hit, shards []uint32, marker func(shard uint32, value []byte)) ([]*hit, error) {
	read, size := 0, 0
	for next := firstHits; ; {
		group := hits[read:min(read+next, len(hits))]
		var markers []uint32
		if read+len(group) == len(hits) {
			markers, shards = shards, nil
		}
		if err := s.readGroup(ctx, name, group, markers, marker); err != nil {
			return nil, err
		}
		for _, h := range group {
			if size < hitBytes {
				read++
				size += len(h.position) + len(h.state)
			}
		}
		if read == len(hits) || size >= hitBytes {
			return hits[:read], s.readGroup(ctx, name, nil, shards, marker)
		}
		next = min((hitBytes-size)*read/size+1, 32*firstHits)
	}
}

// readGroup reads the records of some hits, and then the markers of some shards.
func (s *Scanner) readGroup(ctx context.Context, name string, hits []*hit, shards []uint32, marker func(shard uint32, value []byte)) error {
	if len(hits)+len(shards) == 0 {
		return nil
	}
	type read struct {
		shard uint32
		hit   *hit // nil for a marker
	}
	reads := make([]read, 0, len(hits)+len(shards))
	for _, h := range hits {
		reads = append(reads, read{h.shard, h})
	}
	for _, shard := range shards {
		reads = append(reads, read{shard, nil})
	}
	slices.SortFunc(reads, func(a, b read) int { return cmp.Compare(a.shard, b.shard) })
	keys, markerKey := record.NewStateKeys(len(hits)), record.MarkerKey(name)
	probes := make([]storage.Probe, len(reads))
	for i, r := range reads {
		probes[i] = storage.Probe{Shard: r.shard, From: markerKey}
		if r.hit != nil {
			keys.Add(name, r.hit.key)
			probes[i].From = keys.Keys[len(keys.Keys)-1]
		}
	}
	var held []*heldKey
	found := func(i int, _, value []byte) {
		if h := reads[i].hit; h != nil {
			h.state = bytes.Clone(value)
		} else {
			marker(reads[i].shard, value)
		}
	}
	err := s.survey(ctx, probes, found)
	for _, h := range hits {
		held = noteHold(held, h.shard, h.key, h.state)
	}
	if err == nil && held != nil {
		if err = s.awaitHolds(ctx, name, held); err == nil {
			for _, h := range hits {
				h.state = nil
			}
			err = s.survey(ctx, probes, found) // the markers must be read after the states
		}
	}
	if err != nil {
		return err
	}
	for _, h := range hits {
		if h.envelope, h.state, err = record.CutEnvelope(h.state); err != nil {
			return unreadableState(name, h.key, err)
		}
		h.state, _ = kind.CutMark(h.state)
	}
	return nil
}

// present converts the states of hits for a client. The conversion runs the program's code, so it has its
// own goroutine, which is abandoned if one state takes longer than DecodeTimeout.
func (s *Scanner) present(ctx context.Context, k kind.Indexer, hits []*hit, binary bool) error {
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
			state, isJSON, failed := k.Present(h.state, binary)
			if failed != nil {
				err = failed
				return
			}
			h.state, h.isJSON = state, isJSON
		}
		err = nil
	}()
	ticker := time.NewTicker(s.DecodeTimeout)
	defer ticker.Stop()
	for last := int64(0); ; last = at.Load() {
		select {
		case err := <-done:
			return unreadableState(k.Name(), hits[at.Load()].key, err)
		case <-ticker.C:
			if at.Load() == last {
				return unreadableState(k.Name(), hits[last].key, errDecodeHangs)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

var (
	errDecodeExits = errors.New("its Upgrade function or an unmarshaler has ended its goroutine")
	errDecodeHangs = errors.New("its Upgrade function or an unmarshaler did not return")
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
