package actors

import (
	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/listing"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// indexes is the part that maintains the indexes and the changes of kinds. Package listing keeps the entries
// of each grain equal to its state. Package passes knows which indexes are complete, and completes the others.
type indexes struct {
	part
}

func (ix *indexes) audit(a *audit) {
	a.require("marker.committing", !ix.shard.passes.Committing() || ix.shard.gate.busy())
}

func (g *grain) listing() *listing.Listing {
	if g.extra == nil {
		return nil
	}
	return g.extra.listing
}

// install gives a grain that has just been loaded its stored envelope.
func (ix *indexes) install(g *grain, stored record.Envelope) {
	if !stored.IsZero() {
		g.extras().listing = listing.New(stored)
		g.set(listed)
	} else if g.kind.detaches && declaresIndexes(g) {
		g.set(listed)
	}
}

func declaresIndexes(g *grain) bool {
	k, ok := g.kind.kind.(kind.Indexer)
	return ok && len(k.Indexes()) > 0
}

// maintains reports whether the turns of a grain compute its entries.
func (ix *indexes) maintains(g *grain) bool {
	return g.is(listed) && (ix.shard.passes.Enabled() || g.listing() != nil)
}

// setHold makes the next commit store a grain's hold in the given encoded form, or remove the hold if both are nil.
func (ix *indexes) setHold(g *grain, hold *storev1.Hold, encoded []byte) {
	e := g.listing().WithHold(hold, encoded)
	g.set(listed)
	ix.want(g, e)
	ix.shard.gate.charge(g.size() + len(encoded) + 4*len(e.Promised))
}

// update gives a grain the entries that a turn has computed, when that turn can no longer be undone. The
// argument changed says whether the turn has changed the state.
func (ix *indexes) update(g *grain, p *kind.Listing, changed bool) {
	if e, differs := g.listing().WithEntries(p, changed, ix.shard.now); differs {
		ix.want(g, e)
	}
}

// want makes the next commit store an envelope.
func (ix *indexes) want(g *grain, e record.Envelope) {
	x := g.extras()
	if x.listing == nil {
		x.listing = new(listing.Listing)
	}
	ix.shard.gate.markDirty(g)
	ix.shard.gate.charge(x.listing.Want(e, g.key))
}

// expire stops tracking a grain whose deletion every follower has had time to see.
func (ix *indexes) expire(g *grain) {
	if at := g.listing().Expires(); at != 0 && at <= ix.shard.now() {
		ix.shard.passes.NoteExpired(g.kind.kind.Name(), g.listing().StoredChange())
		ix.want(g, record.Envelope{})
	}
}

// seal returns the envelope for the commit that is starting, or nil if the grain has no listing.
func (ix *indexes) seal(g *grain) *record.Envelope {
	return g.listing().Seal(ix.shard.numbers.nextChange)
}

// encodeEntries follows the record of a grain's state.
func (*indexes) encodeEntries(f *commit.Buffer, g *grain) {
	empty := g.listing().Encode(f, g.storedAddress())
	if empty && !declaresIndexes(g) { // the grain's turns need no longer look at its listing
		g.extra.listing = nil
		g.clear(listed)
		g.tidy()
	}
}
