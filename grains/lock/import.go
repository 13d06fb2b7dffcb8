package lock

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// applyImport imports the holders and waiters of a lock and continues their leases. It never
// overwrites a lock that has holders or waiters, because only a holder itself or an operator may
// end a hold.
func (l *lock) applyImport(t *kind.Turn, q *kind.Import) (bool, error) {
	var next lock
	if err := next.Decode(q.GetState()); err != nil {
		return false, failure.Wrap(err, failure.InvalidField, "the imported state is not a valid lock")
	}
	if last := next.holders.last; last != nil { // the last holder has the highest token
		if err := q.CheckNumber(t, last.token); err != nil {
			return false, err
		}
	}
	if l.Pinned() {
		q.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_KEPT
		if l.follows(&next) {
			q.Outcome = quernv1.KeyOutcome_KEY_OUTCOME_SAME
		}
		return false, nil
	}
	if !q.Replaces(true, !next.Pinned()) {
		return false, nil
	}
	_ = l.Decode(q.GetState())      // cannot fail, because the same Decode succeeded above
	for _, e := range l.deadlines { // an export omits the runs, and every run in this store is a later one
		e.handlerRun = 1
	}
	l.start(t.Now())
	return true, nil
}

// follows reports whether l could be a later state of the lock in the argument. The result is true
// if each holder and waiter of l also appears in that lock, either as a waiter or as a holder with
// the same token.
func (l *lock) follows(other *lock) bool {
	for _, e := range l.deadlines {
		if o := other.find(e.owner); o == nil || (o.token != 0 && o.token != e.token) {
			return false
		}
	}
	return true
}
