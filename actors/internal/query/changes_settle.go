package query

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/storage"
)

// This file looks for the changes that the entries do not show: those that transactions still hold, and
// those that the store has lost.

const (
	// maxHeld limits the held grains that are read from one shard.
	maxHeld = 1000
	// heldTimeout is how long a request waits for holds, before it returns the other changes.
	heldTimeout = 500 * time.Millisecond
)

var errLostChanges = failure.New(failure.CursorAhead,
	"the follower has seen changes that the store does not have, so the store is an earlier copy, such as the snapshot of a disk; "+
		"discard the copy of the grains, and start again with an empty cursor")

// findAcknowledged is like findChanges, for a page of the given size. It also reports whether the entries include
// those of all transactions that were acknowledged before the call.
func (s *Scanner) findAcknowledged(ctx context.Context, name string, at place, limit, pageSize int, marked markers) (shards []shardChanges, current bool, err error) {
	shards, err = s.findChanges(ctx, name, at, limit, marked)
	if err != nil {
		return nil, false, err
	}
	var held []hit
	mayCatchUp := at.copying == nil && fitsPage(shards, pageSize)
	for i := range shards {
		held = append(held, shards[i].held...)
		mayCatchUp = mayCatchUp && len(shards[i].held) < maxHeld
	}
	if mayCatchUp {
		current, err = s.awaitHeld(ctx, name, held)
		if err != nil {
			return nil, false, err
		}
	}
	// The reads are not a snapshot, so a loss counts only if it shows twice.
	if (current && len(held) > 0) || at.lost(shards) {
		shards, err = s.findChanges(ctx, name, at, limit, marked)
	}
	return shards, current, err
}

// fitsPage reports whether a page of the given size can have all entries of the shards.
func fitsPage(shards []shardChanges, pageSize int) bool {
	for i := range shards {
		pageSize -= len(shards[i].hits)
		if shards[i].more {
			return false
		}
	}
	return pageSize >= 0
}

// awaitHeld reports whether some entries of kind.Held are deleted within heldTimeout. The commit that
// deletes such an entry adds the entry of the change first.
func (s *Scanner) awaitHeld(ctx context.Context, name string, held []hit) (bool, error) {
	prefix, began := record.AppendIndexPrefix(nil, name, kind.Held), time.Now()
	pauses := backoff.New(time.Millisecond, lastPoll)
	for len(held) > 0 {
		if time.Since(began) > heldTimeout {
			s.loadHeld(ctx, name, held)
			return false, nil
		}
		if !pauses.Wait(ctx.Done()) {
			return false, ctx.Err()
		}
		probes := make([]storage.Probe, len(held))
		for i, h := range held {
			probes[i] = storage.Probe{Shard: h.shard, From: slices.Concat(prefix, h.position)}
		}
		found := make([]bool, len(held))
		if err := s.survey(ctx, probes, func(i int, _, _ []byte) { found[i] = true }); err != nil {
			return false, err
		}
		var left []hit
		for i, h := range held {
			if found[i] {
				left = append(left, h)
			}
		}
		held = left
	}
	return true, nil
}

// loadHeld has some grains loaded, because nobody asks about a hold whose grain is not in memory. It does not
// wait long for a node that is down.
func (s *Scanner) loadHeld(ctx context.Context, name string, held []hit) {
	ctx, cancel := context.WithTimeout(ctx, lastPoll)
	defer cancel()
	var loads sync.WaitGroup
	for _, h := range held[:min(len(held), maxHeld)] {
		loads.Go(func() { s.Load(ctx, name, h.key) })
	}
	loads.Wait()
}

// lost reports whether a place has a number that its shard has not committed.
func (p *place) lost(shards []shardChanges) bool {
	for i, number := range p.numbers {
		span := shards[i].span
		if number <= 1 || span == nil { // 1 is not the number of a change; see advance
			continue
		}
		if number < span.First || number > max(span.Last, shards[i].head) {
			return true
		}
	}
	return false
}
