package actors

import (
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// A message is retried until it is applied, which can take longer than the result of an
// idempotency key is kept. The writes of its slow handler therefore carry the message's name,
// which is stored with their results. Before the shard removes such a result, it asks the
// message's grain whether the message is still waiting. Unless the reply confirms that the message
// is gone, the result is kept as if it were new.
//
// The shard that keeps the result has to ask, because only that shard knows about the write: a run
// of the handler can end in a crash, and later runs may not get as far.

// messageName returns the name of a message in the inbox of g.
func messageName(g *grain, msg *message) string {
	return kind.MessageName(g.kind.kind.Name(), g.key, msg.id()+msg.tick())
}

// adopt ties an existing result to the message whose handler has repeated the write. The result may
// have been stored by an older release, or by another caller with the same idempotency key.
func (d *dedup) adopt(e *dedupEntry, r *record.Result, message string) {
	if message != "" && message != r.KeptFor {
		r.KeptFor = message
		_ = d.keep(e, r) // cannot fail, because r has been encoded before
	}
}

// renew keeps a due result as if it were new. The result's key must have no entry.
func (d *dedup) renew(t *dedupTable, r *idempotency.StoredResult) {
	d.expire(t, r)
	_ = d.keepNew(t.grain, r.ID, r.Kept) // cannot fail, because the result has been encoded before
}
