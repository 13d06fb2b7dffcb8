package actors

import (
	"slices"

	"github.com/quern-io/quern/internal/fanout"
)

// purge removes the messages in the inbox of a grain that the running turn has purged. It keeps the
// messages that only steer subscriptions, because other grains wait for their effects. If ran is not 0, it
// also keeps those with higher numbers, which have arrived since the handler began.
func (ml *mail) purge(g *grain, ib *inbox, ran uint64) {
	s := ml.shard
	for _, msg := range slices.Collect(ib.all) {
		if ran != 0 && msg.number > ran {
			continue
		}
		if msg.ofFeed() && msg.GetMethod() != fanout.MethodEntry {
			continue
		}
		if msg.endsSubscription() { // the subscriber holds back its later entries until it gets this reply
			h := msg.header()
			h.Request, h.Seq = nil, max(h.GetSeq(), g.collections().Last(h.GetFeed()))
			s.gate.requireAll()
			ml.route(s.subscriptions.newMessage(g.address(), keyID{msg.GetKind(), msg.GetKey()}, fanout.MethodCancel, fanout.Encode(h)), nil)
		}
		ml.remove(g, ib, msg)
	}
}
