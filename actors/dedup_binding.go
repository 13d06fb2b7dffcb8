package actors

import (
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// A slow handler uses its ID at other grains and in other systems before its call has a result, and
// that ID does not depend on the user. The idempotency key is therefore bound to the call's user
// before the handler starts. The binding is stored in the place of the key's result, which later
// replaces it.

// bind binds a call's idempotency key to its user. The grain becomes dirty, so the handler waits at
// the gate until the binding is durable. The result is true if the key was not already reserved for
// one user.
func (d *dedup) bind(g *grain, c *call) (first bool) {
	user := c.info.UserName()
	if c.idempotencyKey == "" || user == "" {
		return false
	}
	e := g.dedup().entries.Get(c.idempotencyKey)
	b := d.binding(e)
	first = b.User == "" || b.SharedHash != 0
	if first {
		b = record.Binding{User: user}
	}
	b.At = d.shard.now() + kind.SlowLimit.Milliseconds() // the binding must outlast the results of the handler's writes
	d.store(e, b.Encode(), b.At)
	return first
}

// binding returns the binding of an entry's key, or the zero Binding if the key has none.
func (d *dedup) binding(e *dedupEntry) record.Binding {
	if e.record != nil {
		if b := record.DecodeBinding(e.record); b.At > d.expiredUntil() {
			return b
		}
	}
	return record.Binding{}
}

// boundToOther reports whether the call's idempotency key is reserved for another user.
func (d *dedup) boundToOther(e *dedupEntry, c *call) bool {
	b := d.binding(e)
	return !c.info.MayRepeat(b.User) && (b.SharedHash == 0 || b.SharedHash != c.hash.Released)
}

// share lets other users repeat a call whose slow handler has failed, if no run of that handler can
// have depended on the user. A write without a reply may have read the caller unnoticed.
func (d *dedup) share(e *dedupEntry, c *call) {
	if !c.finished || !c.slow.bound || c.info.Owner() != "" || c.slow.inner.Close().InDoubt {
		return
	}
	if b := d.binding(e); b.User != "" && d.shard.suspects.ensureHash(c) == nil {
		b.SharedHash = c.hash.Released
		d.store(e, b.Encode(), b.At)
	}
}

// resultOwner returns the user to whom the result of a call belongs. If a grain or the program
// finishes a user's call, the result stays with that user.
func (d *dedup) resultOwner(e *dedupEntry, c *call) string {
	if b := d.binding(e); b.User != "" && b.User != c.info.UserName() && b.SharedHash == 0 {
		return b.User
	}
	return c.info.Owner()
}

func usedByOther(idempotencyKey string) error {
	return failure.New(failure.IDReused, "idempotency key %q was already used by another user, whose write may have been applied; only that user can get its result", idempotencyKey)
}
