package fanout

import (
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Delete ends all subscriptions after the newest entry, because the publisher is being deleted. If
// there are too many subscribers for one turn, Delete only records the deletion for the next sweep.
func (p *Publisher) Delete() error {
	switch n := p.subscribers.Len(); {
	case n == 0: // as in Publish
		return p.feed.Need(0)
	case n <= portionSubscribers:
		return p.unsubscribeAll()
	}
	progress, err := p.readProgress()
	if err != nil {
		return err
	}
	progress.Deletions++
	progress.DeletedAfter = append(progress.DeletedAfter, p.feed.Last())
	return p.sweepAgain(progress)
}

func (p *Publisher) unsubscribeAll() error {
	before := p.subscribers.Len()
	key, _, ok, err := p.subscribers.Seek(nil, kind.AtOrAbove)
	for ; ok && err == nil; key, _, ok, err = p.subscribers.Seek(key, kind.Above) {
		to, _, err := parseKey(key)
		if err != nil {
			return p.unreadable(err)
		}
		if err := p.Unsubscribe(to); err != nil {
			return err
		}
	}
	p.entries.Publishing().Deleted(before - p.subscribers.Len()) // ClearAll counts the others
	return err
}

// applyDeletion ends a subscription at the first recorded deletion since it began, and reports
// whether it has changed s, which may be nil.
func applyDeletion(s *storev1.Subscription, progress *storev1.SubscriptionProgress) bool {
	pending := progress.GetDeletedAfter()
	if s == nil || len(pending) == 0 || s.GetDeletions() >= progress.GetDeletions() || openGap(s) != nil {
		return false
	}
	since := min(progress.GetDeletions()-s.GetDeletions(), uint64(len(pending)))
	last := pending[uint64(len(pending))-since]
	reached := position(s, progress.GetSent())
	for _, gap := range s.GetGaps() {
		reached = max(reached, gap.GetThrough())
	}
	if reached > last { // a release that ignores deletions has continued the subscription
		return false
	}
	endAfter(s, last)
	return true
}
