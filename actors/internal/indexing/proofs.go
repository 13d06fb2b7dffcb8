package indexing

import (
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
)

// The proof of a kind is read and committed together with its marker. It has a record of its own, because each
// write of a marker restarts the kind's live queries.

// adoptProof keeps the part of the previous owner's proof that stays true under this program.
func (p *Passes) adoptProof(m *marker) {
	holds := m.inherited.HoldsIn(p.shard.PreviousEpoch())
	if holds {
		m.proof = m.inherited.Proof
	}
	if len(m.proof.Oldest) > 0 {
		current := currentVersions(m.kind)
		for place, oldest := range m.proof.Oldest {
			m.proof.Oldest[place] = min(oldest, current[place])
		}
	}
	m.proof.Check = m.inherited.Proof.Check // even a void proof has a good position to begin at
	m.proof.Created = m.inherited.Proof.Created
	build := p.node.cfg.Build()
	switch {
	case !hasDeclared(m.kind.Indexes()):
		m.proof.Check = proof.Check{}
	case !holds || build == "" || build != m.proof.Check.Build:
		m.proof.Check.Restart(build)
	}
	if m.inherited.Proof.NeedsEpoch() {
		m.proofWriter.Change()
	}
}

// passBegins updates the proof for a pass that begins at the first grain.
func (m *marker) passBegins(reindexes, migrates bool) {
	if reindexes && m.unverified() {
		m.proof.Check.Finish()
		m.proofWriter.Change()
	}
	if reindexes && m.mayLackStates() {
		m.noteCreated()
	}
	if migrates != m.proof.Migrating {
		m.proof.Migrating = migrates
		m.proofWriter.Change()
	}
}

// passEnded updates the proof for a pass that has visited all grains.
func (m *marker) passEnded(migrated bool) {
	if migrated && m.proof.Migrating {
		m.proof.Migrating = false
		m.proof.Oldest = currentVersions(m.kind)
		m.proofWriter.Change()
	}
}

// Importing forgets the migrations of a kind, because an import may bring values of earlier versions.
func (p *Passes) Importing(kindIndex int) {
	for _, m := range p.markers {
		if m.kindIndex == kindIndex && (m.proof.Migrating || m.proof.Oldest != nil) {
			m.proof.Migrating, m.proof.Oldest = false, nil
			m.proofWriter.Change()
			p.commitDue = true
		}
	}
}

// currentVersions returns the versions that a kind writes in the places that a migration rewrites.
func currentVersions(k kind.Indexer) map[string]uint32 {
	declared, ok := k.(interface{ Shape() shape.Kind })
	if !ok { // the kind is dropped
		return nil
	}
	versions := make(map[string]uint32)
	of := declared.Shape()
	for i := range of.Values {
		if v := &of.Values[i]; v.Place == shape.State || v.Place == shape.Collection {
			versions[proof.Place(v)] = of.Current(v)
		}
	}
	return versions
}
