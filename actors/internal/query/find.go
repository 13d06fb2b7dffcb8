package query

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// Every page takes the same steps from the index to the reply, in one snapshot if the store has snapshots (isolate.go).
//
//  1. Plan (find_plan.go). The conditions and the cursor become ranges of keys: one range, or one for each value of a set. The
//     conditions that no range implies remain as filters. The markers must show that the index is complete (markers.go).
//  2. Entries (find_entries.go). The store's global index has the entries of all shards in order, so a range takes one search, and
//     ends at its last match (find_ordered.go). Without a global index, and for a tag, the page searches each of its shards.
//     The entries that pass the filters go into a ranking, which sorts them only if they have arrived out of order.
//  3. Skip. The ranking drops the matches that the request skips. A grain that a transaction holds has the entries of both outcomes,
//     so the index kind.Held says which of them must first be compared with their states.
//  4. States (states.go). The remaining matches are the hits. Each gets its grain's record: without a copy if the store has it in
//     memory (storage.Peeker), and otherwise from one survey for all. A held record is replaced with the outcome that the snapshot's
//     decisions give. Without a snapshot, the page waits for the hold (holds.go). A hit that has expired, or whose record lacks its entry,
//     is dropped. A page of keys alone leaves out this step, and uses kind.Held as in step 3.
//  5. Reply (find_reply.go). A state that has exactly the members of its type stays as it is stored, and any other is converted. The
//     reply points at those bytes, so a stream copies them once, into its frame. A compact reply has neither cursors nor values as
//     JSON, because the Go client derives both from the positions.
//
// Steps 2 to 4 are a round. Most pages take one. If filters or dropped hits leave a page short, the next round continues after the
// last one, and reads deeper. Each read of the store fails once the context has ended, so a canceled page stops within its round.

// Find returns a page of the grains that match a request, whose limit must be positive. If the error is
// INDEX_NOT_READY, the second result reports whether the index is being built.
//
// The states may share memory with the store. A caller that keeps or modifies them must first call paging.Detach.
func (s *Scanner) Find(ctx context.Context, k kind.Indexer, in *quernv1.KeyServiceFindRequest) (_ *quernv1.KeyServiceFindResponse, building bool, _ error) {
	q, err := s.newQuery(k, in)
	if err != nil {
		return nil, false, err
	}
	cost := Cost{Kind: k.Name(), Index: q.index.Name, Operation: "page"}
	defer s.measure(time.Now(), &cost)
	q.listsLater = in.GetLaterValues() && !isolated(ctx) // nothing moves within the snapshot of a query method
	q.compact = in.GetCompact()
	memo, reads, small := s.memoOf(k.Name()), ctx, false
	if isolationOf(ctx) == nil { // a query method has its own limit, and must not wait while it has a snapshot
		hasPlace, err := memo.pages.enter(ctx, int(in.GetLimit()), s.Remote)
		if err != nil {
			return nil, false, err
		}
		defer memo.pages.leave(hasPlace)
		small = !hasPlace && memo.pages.noted.Load() && q.skip == 0 && !q.where.filters()
	}
	if s.distant() {
		reads = storage.Brief(ctx, small)
	}
	var hits []*hit
	var next []byte
	q.spare, _ = hitBuffers.Get().(*hitBuffer)
	err = s.isolate(reads, func(ctx context.Context) (err error) {
		rest := *q
		hits, next, building, err = s.findPage(ctx, &rest)
		cost.Entries += rest.examined
		return err
	}, k.Name())
	if err != nil { // an outdated marker may be the cause
		memo.forgetMarkers()
		return nil, building, err
	}
	cost.Results = len(hits)
	memo.pages.note(hits)
	out, err := s.respond(ctx, q, hits, next)
	if err == nil {
		q.spare.release()
	}
	return out, false, err
}

// A page ends after it has read pageEffort times as deep as usual, because its conditions may exclude nearly all entries.
const pageEffort = 256

// findPage is like findSome, but skips all that it must. With a snapshot, it continues until the page is full, because
// the caller's next request would get another snapshot.
func (s *Scanner) findPage(ctx context.Context, rest *query) (hits []*hit, next []byte, building bool, err error) {
	limit := int(rest.GetLimit())
	for rest.depth < pageEffort*recordsPerShard(limit, len(rest.shards)) {
		var some []*hit
		some, next, building, err = s.findSome(ctx, rest, limit-len(hits))
		if err != nil {
			return nil, nil, building, err
		}
		if hits == nil {
			hits = slices.Clip(some)
		} else {
			hits = append(hits, some...)
		}
		if next == nil || len(hits) == limit || (!isolated(ctx) && rest.skip == 0) || sizeOfHits(hits) >= hitBytes {
			break
		}
		rest.skipPast(next)
	}
	for size := sizeOfHits(hits); len(hits) > 1; { // only the last hit may exceed hitBytes
		size -= sizeOfHits(hits[len(hits)-1:])
		if size < hitBytes {
			break
		}
		hits = hits[:len(hits)-1]
		next = hits[len(hits)-1].position
	}
	return hits, next, false, nil
}

func sizeOfHits(hits []*hit) (size int) {
	for _, h := range hits {
		size += len(h.position) + len(h.state)
		for _, position := range h.later {
			size += len(position)
		}
	}
	return size
}

// findSome runs one round, and returns at most limit matches, with their stored states if the query needs them. next is
// the position after which the query continues, or nil.
func (s *Scanner) findSome(ctx context.Context, q *query, limit int) (_ []*hit, next []byte, building bool, err error) {
	k := q.kind
	var complete completeness
	if q.index.Name != "" {
		if complete, building, err = s.requireComplete(ctx, k.Name(), q.shards, q.index); err != nil {
			return nil, nil, building, err
		}
	}
	if complete.empty {
		q.mixed = true
		return nil, nil, false, nil
	}
	if q.skip > roundSkips {
		if err := s.keepSnapshot(ctx); err != nil {
			return nil, nil, false, err
		}
	}
	// Only a held grain has entries that its state lacks. But without a snapshot, a hold can come and go unnoticed.
	stateless := q.needsNoRecords() && isolated(ctx)
	readsHolds := (stateless || q.skip > 0) && complete.include(kind.Index{Name: kind.Held}, q.shards)
	stateless = stateless && readsHolds
	hits, next, err := s.findHits(ctx, q, limit, readsHolds)
	if err != nil {
		return nil, nil, false, err
	}
	var after markers
	if len(complete.shards) > 0 {
		after = make(markers, s.Shards)
	}
	read := hits[:min(len(hits), limit)]
	if stateless {
		err = s.readGroup(ctx, k.Name(), nil, complete.shards, after)
	} else {
		read, err = s.readHits(ctx, k.Name(), read, complete.shards, after)
	}
	if err != nil {
		return nil, nil, false, err
	}
	if len(read) < len(hits) {
		next = read[len(read)-1].position
	}
	if err := complete.confirm(after); err != nil {
		return nil, nil, true, err
	}
	if !stateless {
		q.noteHolds(read)
		read = slices.DeleteFunc(read, q.outdated)
	}
	if q.listsLater {
		for _, h := range read {
			h.later = q.laterPositions(h)
		}
	}
	return read, next, false, nil
}

// needsNoRecords reports whether the entries alone have all that the response needs.
func (q *query) needsNoRecords() bool { return q.GetKeysOnly() && !q.listsLater }

// laterPositions returns the other positions of a hit's grain at which the query will find it, unless the grain changes.
func (q *query) laterPositions(h *hit) [][]byte {
	return slices.DeleteFunc(q.positionsOf(h), func(position []byte) bool {
		if q.order(position, h.position) <= 0 || !q.where.InRange(position) {
			return true
		}
		matches, _ := q.where.Match(position) // the query reports a malformed entry when it reaches it
		return !matches
	})
}

// noteHolds adds to q.held.
func (q *query) noteHolds(read []*hit) {
	for _, h := range read {
		if q.held != nil && h.header.Hold != nil {
			q.held[strings.Clone(h.key)] = h.shard
		}
	}
}

// outdated reports whether a grain has lost the value since its entry was read.
func (q *query) outdated(h *hit) bool {
	if q.index.Name == "" {
		return len(h.state) == 0
	}
	entry := kind.AppendIndexName(make([]byte, 0, 64), q.index.Name)
	return !h.header.Entries.Has(append(entry, h.value()...))
}
