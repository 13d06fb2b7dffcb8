package actors

import (
	"context"
	"slices"
	"strings"

	"github.com/quern-io/quern/actors/internal/ask"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
)

// A message is retried until it is applied, which can take longer than the result of an
// idempotency key is kept. The writes of its slow handler therefore carry the message's name,
// which is stored with their results. Before the shard removes such a result, it asks the
// message's grain whether the message is still waiting. Unless the reply confirms that the message
// is gone, the result is kept as if it were new.
//
// The shard that keeps the result has to ask, because only that shard knows about the write: a run
// of the handler can end in a crash, and later runs may not get as far.

// inquiriesAtOnce is the maximum number of inquiries that a shard has in progress.
const inquiriesAtOnce = 256

// messageName returns the name of a message in the inbox of g. Only the last part of the name can
// contain a slash.
func messageName(g *grain, msg *message) string {
	return g.kind.kind.Name() + "/" + msg.id() + msg.tick() + "/" + g.key
}

// adopt ties an existing result to the message whose handler has repeated the write. The result may
// have been stored by an older release, or by another caller with the same idempotency key.
func (d *dedup) adopt(e *dedupEntry, r *record.Result, message string) {
	if message != "" && message != r.KeptFor {
		r.KeptFor = message
		_ = d.keep(e, r) // cannot fail, because r has been encoded before
	}
}

// inquire asks whether the messages of the pages' due results are still waiting, and allows a
// result to be deleted if its message is gone.
func (r *Runtime) inquire(ctx context.Context, pages []resultPage) {
	var kept []*pagedResult
	for _, page := range pages {
		for i := range page.records {
			if page.records[i].kept != nil {
				kept = append(kept, &page.records[i])
			}
		}
	}
	for batch := range slices.Chunk(kept, inquiriesAtOnce) {
		for i, gone := range r.messagesGone(ctx, batch) {
			if gone {
				batch[i].kept = nil
			}
		}
	}
}

// messagesGone reports, for each result, whether its message is known to have left the inbox.
func (r *Runtime) messagesGone(ctx context.Context, batch []*pagedResult) []bool {
	questions := make([]ask.Question, len(batch))
	ids := make([]string, len(batch))
	for i, one := range batch {
		kind, rest, _ := strings.Cut(one.kept.KeptFor, "/")
		q := &questions[i]
		q.Kind = kind
		ids[i], q.Key, _ = strings.Cut(rest, "/")
		q.Method = handles.GrainMessages
		q.Request = []byte(`"` + ids[i] + `"`)
	}
	type listed struct {
		ID string `json:"id"`
	}
	gone := make([]bool, len(batch))
	for i, list := range ask.All[[]listed](ctx, r.cfg.Invoker, questions) {
		gone[i] = list != nil && !slices.Contains(*list, listed{ids[i]}) // older releases list all messages
	}
	return gone
}

// renew keeps a due result as if it were new. The result's key must have no entry.
func (d *dedup) renew(t *dedupTable, r *pagedResult) {
	d.expire(t, r)
	_ = d.keepNew(t.grain, r.id, r.kept) // cannot fail, because the result has been encoded before
}
