package actors

import (
	"context"
	"strings"
	"time"

	"github.com/quern-io/quern/actors/internal/decisions"
	"github.com/quern-io/quern/actors/internal/holdops"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// If the store refuses the commit that ends a hold, as on a full disk, the grain is loaded with the hold
// again. But the outcome is final, and both the hold and the decision are durable. The shard therefore
// remembers the outcome, and serves reads as if the hold had ended. Writes wait for the next try to end it.

// noteOutcome remembers the outcome of a hold that is ending, until a commit succeeds.
func (hs *holds) noteOutcome(number uint64, commit bool) {
	if hs.outcomes == nil {
		hs.outcomes = make(map[uint64]bool)
	}
	hs.outcomes[number] = commit
}

// committed forgets the outcomes. If the end of a hold is rolled back after all, the hold asks again.
func (hs *holds) committed() { clear(hs.outcomes) }

// recallOutcome gives a hold that has just been loaded its outcome, if that is known.
func (hs *holds) recallOutcome(h *hold) {
	h.commits, h.decided = hs.outcomes[h.GetNumber()]
	if h.decided { // each try unloads the grain, which interrupts the reads that wait for entries
		h.askAt = int64(time.Since(clockOrigin) + decisions.RetryDelay)
	}
}

// servesRead reports whether a call reads a held grain whose outcome is known, and which is not about to be purged.
func (*holds) servesRead(g *grain, c *call) bool {
	return g.extra.hold.decided && c.readOnly && !g.is(doomed)
}

// admitRead reports whether a call is a read that need not wait for the hold of its grain. If so, the
// grain has the state that follows the hold.
func (hs *holds) admitRead(g *grain, c *call) bool {
	if !hs.servesRead(g, c) {
		return false
	}
	h := g.extra.hold
	if h.commits && h.state != nil { // storing it beside the hold would do no harm
		g.state = h.state
		h.state = nil
	}
	due := g.state.Due()
	return due == 0 || due > hs.shard.now() // an expiry is a write
}

// decidedChanges returns the changes to collections that a read of a grain must see, or nil.
func (*holds) decidedChanges(g *grain) *storev1.CollectionChanges {
	if !g.is(held) || !g.extra.hold.commits {
		return nil
	}
	return g.extra.hold.GetEffects().GetCollections()
}

// ResolveHold asks the home of a hold for its outcome, and finishes the hold if there is one. If the store
// refuses to end the hold, ResolveHold returns the outcome and that error.
func (n inspectedNode) ResolveHold(ctx context.Context, kind, key string, h *storev1.Hold) (commits bool, refused error) {
	name := &storev1.DecidedHold{Kind: kind, Key: key, Number: h.GetNumber()}
	question := holdops.Ask(h.GetAttempt(), name)
	n.sendHolds(ctx, []*handles.Operation{question})
	status := holdops.Reply(question).GetStatus()
	if status == quernv1.HoldStatus_HOLD_STATUS_UNSPECIFIED {
		return false, nil
	}
	commits = status == quernv1.HoldStatus_HOLD_STATUS_COMMIT
	finish := holdops.Finish(commits, name)[0]
	n.sendHolds(ctx, []*handles.Operation{finish})
	// Any other error leaves open whether the hold has already ended, in which case the answer means nothing.
	if finish.Err == nil || !strings.HasPrefix(asFailure(finish.Err).Message, storeRefused) {
		return false, nil
	}
	return commits, finish.Err
}
