package actors

import (
	"slices"
	"unsafe"

	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/resident"
	"github.com/quern-io/quern/internal/observe/invariants"
	"github.com/quern-io/quern/internal/sys/prefetch"
	"github.com/quern-io/quern/internal/wire/op"
)

// prefetcher loads the sessions and grains of a batch while earlier commands run. Each of them is at
// the end of a chain of pointers, so every step follows one link for each of several commands.
//
// A prefetcher belongs to the goroutine of a dispatch. It reads memory that belongs to the shards, under
// the rules of package prefetch, so nothing that it finds may affect a turn.
type prefetcher struct {
	sessions, grains bool // the chains that are followed
	// hints holds the commands by position, between two margins of prefetchAhead empty hints.
	hints []prefetchHint
	steps int
	links []unsafe.Pointer // scratch space for prefetchResults
}

// prefetchHint holds the starts of a command's chains. Each pointer may be nil.
type prefetchHint struct {
	session *op.Session
	number  uint64
	index   *grainIndex
	keyHash uint64
	grain   *grain
}

const (
	// prefetchGap is the number of commands that run while one link is loaded.
	prefetchGap   = 3
	prefetchAhead = 4 * prefetchGap
	// If the indexes of a node have fewer slots than this, their items are likely to be cached, and
	// prefetching would only cost time.
	cachedSessions, cachedGrains = 4 << 10, 16 << 10
)

// begin prepares for a batch that has been resolved, and whose commands still belong to the dispatch.
// It takes the first command's shard and kind to be typical. With invariants, it always prefetches,
// so that small tests cover it.
func (f *prefetcher) begin(b *commandBatch) {
	first, shards := &b.slices[0].shard.published.Load().residents, len(b.rt.shards)
	m, keyed := b.calls[0].method, b.calls[0].id != ""
	f.sessions = invariants.Enabled || first.sessions().grains.Slots()*shards >= cachedSessions
	f.grains = invariants.Enabled || keyed || (m != nil && first.ofKind(m.kind).grains.Slots()*shards >= cachedGrains)
	if !f.active() {
		return
	}
	n := len(b.places) + 2*prefetchAhead
	f.hints, f.steps = slices.Grow(f.hints[:0], n)[:n], 0
	clear(f.hints)
	for i, place := range b.places {
		cmd, c, h := &b.list[place], &b.calls[i], &f.hints[prefetchAhead+i]
		h.session, h.number = cmd.Session, cmd.Number
		if f.grains && c.method != nil {
			h.index = &b.rt.shards[cmd.Shard].published.Load().residents.ofKind(c.method.kind).grains
			h.keyHash = c.keyHash
		}
	}
	if keyed {
		f.prefetchResults()
	}
}

// prefetchResults follows the chains from the grains to their tables of results and their filters. Each
// new result pushes these out of the cache, however few the grains are. The chains are too long for
// advance, so it follows each link for the whole batch.
func (f *prefetcher) prefetchResults() {
	f.links = f.links[:0]
	for i := range f.hints {
		if h := &f.hints[i]; h.index != nil {
			f.links = append(f.links, unsafe.Pointer(h.index.Guess(h.keyHash)))
		}
	}
	followResults(f.links)
}

// followResults is prefetchResults for the addresses of some grains, which may be nil. It overwrites them.
func followResults(links []unsafe.Pointer) {
	prefetch.Follow(links, unsafe.Offsetof(grain{}.extra))
	prefetch.Follow(links, unsafe.Offsetof(extra{}.dedup))
	for _, link := range links {
		if link != nil {
			(*dedupTable)(link).prefetch()
		}
	}
	prefetch.Follow(links, unsafe.Offsetof(dedupTable{}.filter))
	prefetch.Follow(links, idempotency.LayersOffset)
	prefetch.Lines(links...)
}

// prefetch follows the chains to the stored result of a transaction and to its receipts side by side. Its turn
// would wait for one link after another.
func (t *transaction) prefetch() {
	var buffer [16]unsafe.Pointer
	links := append(buffer[:0], t.homeShard.guessGrain(t.call.kindIndex, t.call.key))
	for i := range min(len(t.participants), len(buffer)-1) {
		p := &t.participants[i]
		links = append(links, p.shard.guessGrain(p.kindIndex, p.id.Key))
	}
	for _, link := range links {
		if g := (*grain)(link); g != nil {
			prefetch.Lines(prefetch.Pointer(unsafe.Pointer(&g.key)), guessState(g))
		}
	}
	followResults(links)
}

// guessGrain returns the address of what is probably a grain, or nil. Any goroutine may call it.
func (s *shard) guessGrain(kindIndex int, key string) unsafe.Pointer {
	return unsafe.Pointer(s.published.Load().residents.ofKind(kindIndex).grains.Guess(resident.Hash(key)))
}

func (f *prefetcher) active() bool { return f.sessions || f.grains }

// advance is called before the commands below a position run.
func (f *prefetcher) advance(position int) {
	for ; f.steps < position+prefetchAhead; f.steps++ {
		ahead := (*[prefetchAhead + 1]prefetchHint)(f.hints[f.steps:])
		if f.sessions {
			prefetchSessions(ahead)
		}
		if f.grains {
			prefetchGrains(ahead)
		}
	}
}

// prefetchSessions follows the chain from a command to its memo, the session's grain, the session and
// its results.
func prefetchSessions(ahead *[prefetchAhead + 1]prefetchHint) {
	var head, tail, settled, next unsafe.Pointer
	if ses := (*idempotency.Session)(guessState(ahead[2*prefetchGap].guessClient())); ses != nil {
		head, tail = unsafe.Pointer(ses), unsafe.Pointer(&ses.Waits)
	}
	h := &ahead[prefetchGap]
	if ses := (*idempotency.Session)(guessState(h.guessClient())); ses != nil {
		settled, next = ses.Default.Guess(h.number-1), ses.Default.Guess(h.number)
	}
	memo, client := ahead[4*prefetchGap].session, ahead[3*prefetchGap].guessClient()
	prefetch.Lines(unsafe.Pointer(memo), unsafe.Pointer(client), head, tail, settled, next)
}

// prefetchGrains follows the chain from an index to a slot, the grain, and its key and state.
func prefetchGrains(ahead *[prefetchAhead + 1]prefetchHint) {
	var slot, key unsafe.Pointer
	if h := &ahead[3*prefetchGap]; h.index != nil {
		slot = h.index.Start(h.keyHash)
	}
	far, near := &ahead[2*prefetchGap], ahead[prefetchGap].grain
	if far.index != nil {
		far.grain = far.index.Guess(far.keyHash)
	}
	if near != nil {
		key = prefetch.Pointer(unsafe.Pointer(&near.key))
	}
	prefetch.Lines(slot, unsafe.Pointer(far.grain), key, guessState(near))
}

// guessClient returns the grain of the command's session, or nil.
func (h *prefetchHint) guessClient() *grain {
	if h.session == nil {
		return nil
	}
	return (*grain)(prefetch.Boxed(unsafe.Pointer(&h.session.Memo.Found)))
}

// guessState returns the address of a grain's state, or nil if g is nil.
func guessState(g *grain) unsafe.Pointer {
	if g == nil {
		return nil
	}
	return prefetch.Boxed(unsafe.Pointer(&g.state))
}
