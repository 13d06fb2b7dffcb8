package indexing

import (
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A grain exists from its first entry on, but stored data can have grains with entries and no state, which no query
// finds. So a shard searches the records of each kind that has collections, once, and a visit gives such a grain a
// zero state. The search loads no other grain, and stores only its result (proof.Kind.Created). A pass that visits all
// grains takes its place.

// hasOnlyEntries reports whether the stored record of a grain has entries and no state.
func hasOnlyEntries(value []byte) bool {
	return string(record.WithoutHeader(value)) == kind.EntriesMark
}

// mayLackStates reports whether the shard may have grains of the kind that have only entries.
func (m *marker) mayLackStates() bool {
	k, ok := m.kind.(kind.Keeper)
	return ok && !m.proof.Created && len(k.Collections()) > 0
}

// noteCreated stores that the search is not needed again.
func (m *marker) noteCreated() {
	m.proof.Created = true
	m.proofWriter.Change()
}

// continueSearch starts the next page of the search, if one is due.
func (p *Passes) continueSearch(m *marker) {
	s := p.shard
	if m.paging || !m.mayLackStates() || s.Stopping() {
		return
	}
	if s.Now() < m.searchAt {
		p.retryAfter(firstRetry)
		return
	}
	p.startPage(m, forSearch, &storev1.Pass{Next: m.searchFrom})
}

// pageSearched applies the result of a page. If the visit of a grain has failed, a pass retries and reports it.
func (p *Passes) pageSearched(m *marker, next []byte, failed bool, err error) {
	switch {
	case m.proof.Created: // a pass has begun meanwhile
	case err != nil:
		m.searchAt = p.shard.Now() + firstRetry.Milliseconds()
	case failed:
		m.restart(true, m.GetPass().GetMigratesTo())
	case next == nil:
		m.noteCreated()
	default:
		m.searchFrom = next
	}
}
