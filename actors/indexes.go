package actors

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/scan"
	"github.com/quern-io/quern/internal/kind"
)

// indexes is the part that maintains the indexes and the changes of kinds. This file keeps the entries
// of each grain equal to its state. Package passes knows which indexes are complete, and completes the others.
type indexes struct {
	part
}

func (ix *indexes) audit(a *audit) {
	a.require("marker.committing", !ix.shard.passes.Committing() || ix.shard.gate.busy())
}

// listing holds the index entries of a resident grain. It is discarded with the grain.
//
// Invariant: the two envelopes are equal unless the grain is dirty. Their entries are never modified.
type listing struct {
	// stored is the envelope that the store has once the commit in flight is durable.
	stored record.Envelope
	wanted record.Envelope
}

// nextChange stands for the number of a change until its commit starts. The numbers therefore rise in
// the order in which the changes become visible, on which the cursors of followers rely.
const nextChange = math.MaxUint64

func (g *grain) listing() *listing {
	if g.extra == nil {
		return nil
	}
	return g.extra.listing
}

// bytes estimates the memory of a listing, which may be nil.
func (l *listing) bytes() int {
	const fixed = 250 // the listing and the grain's extra
	if l == nil {
		return 0
	}
	return fixed + len(l.wanted.Entries) + 2*len(l.wanted.Hold)
}

// expires returns the time at which a deleted grain stops being tracked, or 0. l may be nil.
func (l *listing) expires() int64 {
	if l == nil {
		return 0
	}
	return l.wanted.Expires
}

// install gives a grain that has just been loaded its stored envelope.
func (ix *indexes) install(g *grain, stored record.Envelope) {
	if !stored.IsZero() {
		stored = stored.Clone() // frees the rest of the record
		g.extras().listing = &listing{stored: stored, wanted: stored}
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

// setHold makes the next commit store a grain's hold and the entries that it promises, or remove them.
func (ix *indexes) setHold(g *grain, hold []byte, promised kind.IndexEntries) {
	var e record.Envelope
	if l := g.listing(); l != nil {
		e = l.wanted
	}
	if hold != nil && g.extra.hold.GetEffects().GetListing().GetTracked() {
		entry := kind.AppendIndexName(nil, kind.Held)
		entry = binary.BigEndian.AppendUint64(entry, g.extra.hold.GetNumber())
		promised = slices.Clip(promised).With(entry)
	}
	e.Hold, e.Promised = hold, promised
	g.set(listed)
	ix.want(g, e)
	ix.shard.gate.charge(g.size() + len(hold) + 4*len(promised))
}

// update gives a grain the entries that a turn has computed, when that turn can no longer be undone. The
// argument changed says whether the turn has changed the state.
func (ix *indexes) update(g *grain, p *kind.Listing, changed bool) {
	var e record.Envelope
	if l := g.listing(); l != nil {
		e = l.wanted
	}
	// A grain stays tracked under a program that tracks nothing, so that no deletion is lost in a rollout.
	renumber := (e.Change != 0 && changed) || (e.Change == 0 && p.Tracked && !p.Empty)
	if renumber {
		e.Change, e.Expires = nextChange, 0
		if p.Empty {
			e.Expires = ix.shard.now() + scan.DeletionsKept.Milliseconds()
		}
	}
	relist := !bytes.Equal(e.Entries, p.Entries)
	if relist {
		e.Entries = bytes.Clone(p.Entries)
	}
	if renumber || relist {
		ix.want(g, e)
	}
}

// want makes the next commit store an envelope.
func (ix *indexes) want(g *grain, e record.Envelope) {
	x := g.extras()
	if x.listing == nil {
		x.listing = new(listing)
	}
	l := x.listing
	first := !g.is(dirty) || (l.wanted.Change == l.stored.Change && bytes.Equal(l.wanted.Entries, l.stored.Entries))
	l.wanted = e
	ix.shard.gate.markDirty(g)
	if first { // later changes replace the same records
		size := 2 * (recordOverhead + len(g.key))
		for entry := range e.Entries.All() {
			size += 2*(recordOverhead+len(g.key)) + 3*len(entry)
		}
		ix.shard.gate.charge(size)
	}
}

// expire stops tracking a grain whose deletion every follower has had time to see.
func (ix *indexes) expire(g *grain) {
	if at := g.listing().expires(); at != 0 && at <= ix.shard.now() {
		ix.shard.passes.NoteExpired(g.kind.kind.Name(), g.listing().stored.Change)
		ix.want(g, record.Envelope{})
	}
}

// seal returns the envelope for the commit that is starting, or nil if the grain has no listing.
func (ix *indexes) seal(g *grain) *record.Envelope {
	l := g.listing()
	if l == nil {
		return nil
	}
	if l.wanted.Change == nextChange {
		l.wanted.Change = ix.shard.numbers.nextChange()
	}
	return &l.wanted
}

// encodeEntries follows the record of a grain's state. It adds the new entries before it deletes the old
// ones, so that a reader who sees only a part of the commit does not miss the grain.
func (ix *indexes) encodeEntries(f *commit.Buffer, g *grain) {
	l, name := g.listing(), g.kind.kind.Name()
	relisted := !bytes.Equal(l.wanted.Entries, l.stored.Entries) || !bytes.Equal(l.wanted.Promised, l.stored.Promised)
	difference := func(one, other *record.Envelope, remove bool) {
		if one.Change != 0 && one.Change != other.Change {
			start := len(f.Arena)
			f.Arena = record.AppendChangeKey(f.Arena, name, one.Change, g.key)
			f.Add(start, len(f.Arena), remove)
		}
		if !relisted {
			return
		}
		add := func(entry []byte) {
			if !other.Entries.Has(entry) && !other.Promised.Has(entry) {
				start := len(f.Arena)
				f.Arena = record.AppendIndexKey(f.Arena, name, entry, g.key)
				f.Add(start, len(f.Arena), remove)
			}
		}
		for entry := range one.Entries.All() {
			add(entry)
		}
		for entry := range one.Promised.All() {
			if !one.Entries.Has(entry) {
				add(entry)
			}
		}
	}
	difference(&l.wanted, &l.stored, false)
	difference(&l.stored, &l.wanted, true)
	l.stored = l.wanted
	if l.stored.IsZero() && !declaresIndexes(g) { // the grain's turns need no longer look at its listing
		g.extra.listing = nil
		g.clear(listed)
		g.tidy()
	}
}
