package query

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"

	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

const (
	// roundSkips limits the matches that one round skips, because it keeps them in memory.
	roundSkips = 1 << 16
	// maxDepth limits the entries that a round reads from one range, unless it needs more matches than that.
	maxDepth = 1024
	// surveyEntries limits the entries that one survey asks for. A seek counts as seekCost of them.
	surveyEntries = 1 << 19
)

// round reads the next entries of a query from all its shards.
type round struct {
	scanner *Scanner
	query   *query
	// depth is the number of entries to read from each range.
	depth int
	// holds is the range of the index kind.Held, if the round reads it.
	holds storage.KeyRange
	// sieves has an element for each shard if the round sweeps. Each belongs to the probe of that sweep.
	sieves []sieve
	// states has the records of the first matches, if the round has found them together with their keys.
	states [][]byte

	// The next survey has the probes, which ask for cost entries. roles has an element for each probe.
	probes []storage.Probe
	roles  []probeRole
	cost   int

	mu      sync.Mutex // guards the fields below, and the query, during a survey
	matches *ranking
	held    map[string]bool
	// unswept has the first key that a sweep has not reached, for each shard that may have one.
	unswept map[uint32][]byte
	err     error
}

type probeRole uint8

const (
	probeRange probeRole = iota
	probeSweep
	probeHolds
)

// findHits runs a round, in which it skips as many matches as it can. It returns the following ones in order, up to the
// position end, beyond which a shard may have more. end is nil if no shard has any more.
//
// If readsHolds is set, findHits checks the matches of held grains against their states. Otherwise it checks all matches
// if it skips any, and else none.
func (s *Scanner) findHits(ctx context.Context, q *query, limit int, readsHolds bool) (hits []*hit, end []byte, err error) {
	wanted := int(min(q.skip, roundSkips)) + max(limit, int(q.GetLimit()))
	usual := recordsPerShard(wanted, len(q.shards))
	r := &round{scanner: s, query: q, matches: newRanking(wanted, q.GetBackward())}
	defer r.matches.release()
	r.depth = min(usual<<q.doublings, max(usual, wanted, maxDepth))
	if readsHolds {
		r.holds = heldKeys(q.kind.Name())
		r.held = make(map[string]bool)
	}
	if err := r.read(ctx); err != nil {
		return nil, nil, err
	}
	r.matches.trim()
	if len(r.matches.entries) <= wanted/2 && r.depth == usual<<q.doublings { // the matches are rare, or in few shards
		q.doublings += 2
	}
	if q.skip == 0 {
		q.depth += r.depth
	}
	if len(r.held) > 0 || (!readsHolds && q.skip > 0) {
		if err := r.removeOutdated(ctx); err != nil {
			return nil, nil, err
		}
	}
	skipped := min(q.skip, int64(len(r.matches.entries)))
	q.skip -= skipped
	rest := r.matches.after(int(skipped))
	hits, err = r.hitsOf(rest)
	return hits, r.matches.end.position, err
}

// hitsOf returns the hits for some of the matches. They outlast the ranking.
func (r *round) hitsOf(matches []ranked) ([]*hit, error) {
	size := 0
	for _, e := range matches {
		size += int(e.end - e.start)
	}
	where, positions := r.query.where, make([]byte, 0, size)
	hits := r.query.newHits(len(matches))
	for i, e := range matches {
		h, start := hits[i], len(positions)
		positions = append(positions, r.matches.at(e).position...)
		h.shard, h.position = e.shard, slices.Clip(positions[start:])
		if !where.split(h.position) {
			return nil, ErrEntry
		}
		h.key = sharedString(where.Key())
		if i < len(r.states) {
			h.record = r.states[i]
		}
	}
	return hits, nil
}

// hitBuffer is the memory for the hits of one round, which would otherwise be a quarter of all that a page allocates.
type hitBuffer struct {
	hits []hit
	list []*hit
}

var hitBuffers = sync.Pool{New: func() any { return new(hitBuffer) }}

// newHits returns some zero hits.
func (q *query) newHits(n int) []*hit {
	b := q.spare
	q.spare = nil
	if b == nil || n > firstHits {
		b = new(hitBuffer)
	}
	clear(b.hits) // a repeated read has left them
	b.hits, b.list = slices.Grow(b.hits[:0], n)[:n], slices.Grow(b.list[:0], n)[:n]
	for i := range b.hits {
		b.list[i] = &b.hits[i]
	}
	return b.list
}

// release must be called only once nothing uses the hits. After an error, the goroutine of eachState still may.
func (b *hitBuffer) release() {
	clear(b.hits)
	b.hits = b.hits[:0]
	hitBuffers.Put(b)
}

// ranges returns the keys that are still to be read, in ascending ranges. They may include the tail of q.after.
func (q *query) ranges() []storage.KeyRange {
	all := storage.KeyRange{From: q.from, To: q.to}
	if !q.where.merges() {
		return []storage.KeyRange{all}
	}
	m := q.where.merge
	switch tail := q.after.position[q.after.head:]; {
	case q.index.Name == "":
		m.high = []byte{0}
	case q.after.position == nil:
	case !q.GetBackward():
		m.low = higher(m.low, tail)
	case m.high == nil || bytes.Compare(tail, m.high) < 0:
		m.high = append(slices.Clip(tail), 0)
	}
	return m.ranges(q.prefix, all)
}

func (r *round) read(ctx context.Context) error {
	q := r.query
	if bytes.Compare(q.from, q.to) >= 0 {
		return nil
	}
	ranges := q.ranges()
	if q.index.Name == "" && q.where.merges() {
		return r.readKeys(ctx, ranges)
	}
	if q.index.Name == "" && len(q.shards) == 1 && isolated(ctx) {
		return r.readOwnStates(ctx, ranges[0])
	}
	if len(q.shards) > 1 && len(ranges) > 0 && isolated(ctx) {
		if err := r.readMerged(ctx, ranges); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	return r.readEachShard(ctx, ranges)
}

// readEachShard is read for any store.
func (r *round) readEachShard(ctx context.Context, ranges []storage.KeyRange) error {
	q := r.query
	sweeps, sampled, err := sweepPays(ctx, r.scanner.Records, q.shards[0], ranges)
	q.examined += int64(sampled)
	if err != nil || len(ranges) == 0 {
		return err
	}
	if sweeps {
		r.sieves = slices.Repeat([]sieve{{ranges: ranges}}, r.scanner.Shards)
	}
	r.unswept = make(map[uint32][]byte)
	r.probes = make([]storage.Probe, 0, (1+min(len(ranges), fewRanges))*len(q.shards))
	for _, shard := range q.shards {
		if r.held != nil {
			r.probe(ctx, probeHolds, shard, r.holds, math.MaxInt32)
		}
		if sweeps {
			r.probe(ctx, probeSweep, shard, span(ranges), 2*sampled+len(ranges)/4+fewKeys)
		} else {
			r.probeRanges(ctx, shard, ranges, nil)
		}
	}
	r.survey(ctx)
	for shard, from := range r.unswept {
		r.probeRanges(ctx, shard, ranges, from)
	}
	r.survey(ctx)
	return r.err
}

// readKeys is read for a set of keys, each of which can be only in one shard.
func (r *round) readKeys(ctx context.Context, ranges []storage.KeyRange) error {
	byShard := make(map[uint32][]storage.KeyRange)
	for _, one := range ranges {
		key := one.From[len(r.query.prefix):]
		shard := keyspace.Shard(string(key), uint32(r.scanner.Shards))
		switch {
		case len(key) == 0:
		case len(ranges) <= r.matches.most: // all states will be read, which shows whether they exist
			r.query.examined++
			r.offer(shard, r.query.sortKeyOf(key))
		default:
			byShard[shard] = append(byShard[shard], one)
		}
	}
	r.depth = 2
	for shard, own := range byShard {
		r.probeRanges(ctx, shard, own, nil)
	}
	r.survey(ctx)
	return r.err
}

// probeRanges reads the first entries of each range, without the keys below from.
func (r *round) probeRanges(ctx context.Context, shard uint32, ranges []storage.KeyRange, from []byte) {
	for _, one := range ranges {
		one.From = higher(one.From, from)
		if bytes.Compare(one.From, one.To) < 0 {
			r.probe(ctx, probeRange, shard, one, r.depth)
		}
	}
}

// probe adds a probe to the next survey, and runs that survey if it is full.
func (r *round) probe(ctx context.Context, role probeRole, shard uint32, keys storage.KeyRange, limit int) {
	backward := role == probeRange && r.query.GetBackward()
	r.probes = append(r.probes, storage.Probe{Shard: shard, From: keys.From, To: keys.To, Limit: limit, Backward: backward})
	r.roles = append(r.roles, role)
	if role != probeHolds {
		r.cost += seekCost + limit
	}
	if r.cost >= surveyEntries {
		r.survey(ctx)
	}
}

// survey runs the probes that have been added, unless the round has failed.
func (r *round) survey(ctx context.Context) {
	if r.err == nil {
		counts := make([]int, len(r.probes))
		err := r.scanner.survey(ctx, r.probes, func(i int, key, _ []byte) {
			counts[i]++
			shard, last := r.probes[i].Shard, counts[i] == r.probes[i].Limit
			if r.roles[i] == probeSweep && !last && !r.sieves[shard].passes(key) {
				return
			}
			r.mu.Lock()
			defer r.mu.Unlock()
			r.found(r.roles[i], shard, key, last)
		})
		for i, n := range counts {
			if r.roles[i] != probeHolds {
				r.query.examined += int64(n)
			}
		}
		r.err = cmp.Or(err, r.err)
	}
	r.probes, r.roles = r.probes[:0], r.roles[:0]
	r.cost = 0
}

// found takes a key from a probe. last is set if the probe has reached its limit.
func (r *round) found(role probeRole, shard uint32, key []byte, last bool) {
	if role == probeHolds {
		r.held[heldGrain(r.holds, key)] = true
		return
	}
	p := r.query.sortKeyOf(key[len(r.query.prefix):])
	r.offer(shard, p)
	if last && role == probeSweep {
		r.unswept[shard] = append(bytes.Clone(key), 0)
	} else if last {
		r.matches.endAt(p)
	}
}

// offer ranks an entry if it matches, and reports whether it does.
func (r *round) offer(shard uint32, p sortKey) bool {
	q := r.query
	if r.matches.beyondEnd(p) || q.passed(p) {
		return false
	}
	if q.where.filters() {
		if matches, err := q.where.Match(p.position); !matches {
			r.err = cmp.Or(r.err, err)
			return false
		}
	}
	r.matches.add(shard, p)
	return true
}

// removeOutdated removes the matches that their grains do not have. If the round knows the held grains, it checks only those.
func (r *round) removeOutdated(ctx context.Context) error {
	q := r.query
	var doubtful []ranked
	var unread []*hit
	kept := r.matches.entries[:0]
	for _, e := range r.matches.entries {
		position := r.matches.at(e).position
		switch {
		case !q.where.split(position):
			return ErrEntry
		case r.held == nil || r.held[string(q.where.Key())]:
			doubtful = append(doubtful, e)
			unread = append(unread, &hit{shard: e.shard, position: position, key: string(q.where.Key())})
		default:
			kept = append(kept, e)
		}
	}
	for len(unread) > 0 {
		read, err := r.scanner.readHits(ctx, q.kind.Name(), unread, nil, nil)
		if err != nil {
			return err
		}
		q.noteHolds(read)
		for i, h := range read {
			if !q.outdated(h) {
				kept = append(kept, doubtful[i])
			}
			*h = hit{} // releases the state
		}
		doubtful, unread = doubtful[len(read):], unread[len(read):]
	}
	r.matches.entries, r.matches.unsorted = kept, true
	return nil
}
