package lock

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A task or a slow handler may run several times, and its runs may overlap. By default they all use one owner name, so
// that a run does not wait for the lease of one that has crashed. They must not share a token, or a guard could not
// tell them apart, and the release of one would end the hold of another. So a request for a default owner has the
// number of its run, and an entry belongs to the latest run that has asked.
//
// A request without a number names its owner, or comes from an earlier release. It keeps the token, and the entry then
// belongs to no run. The next run to ask keeps the token too, because the hold may be its own.

// admitOtherRun handles an Acquire whose run is not the run of the owner's entry.
func (l *lock) admitOtherRun(t *kind.Turn, e *lockEntry, w acquireArgs, a *quernv1.LockServiceAcquireResponse) (bool, error) {
	switch {
	case w.run == 0 || e.handlerRun == 0:
		l.assign(e, w.run)
	case w.run < e.handlerRun:
		return false, failure.New(failure.FencedToken, "a later run of this handler holds or is waiting for lock %q; stop this run", t.Key())
	case e.shared != w.shared || l.permits != w.permits: // the earlier run had come further, or had another program
		l.leave(t, e)
		l.promote(t)
		e = nil
	case e.state != queued:
		l.assign(e, w.run)
		l.replaceToken(t, e)
	case w.wait > 0:
		l.assign(e, w.run)
	default: // this run would not be there to confirm a grant
		return l.admit(t, e, w, a)
	}
	_, err := l.admit(t, e, w, a)
	return true, err
}

// assign gives an entry to a run.
func (l *lock) assign(e *lockEntry, run uint64) {
	l.touch(e)
	l.rewrite(e.run)
	e.handlerRun = run
}

// replaceToken gives a holder a new token. The holder moves to the end of the list, which is ordered by token.
func (l *lock) replaceToken(t *kind.Turn, e *lockEntry) {
	l.touch(e)
	l.unlink(&l.holders, e)
	l.link(&l.holders, e)
	if l.lookup != nil {
		delete(l.lookup.tokens, e.token)
	}
	l.setToken(e, t.Next())
	e.since = t.Now()
}
