package actors

import (
	"encoding/json"

	"github.com/quern-io/quern/internal/kind"
)

// failuresPerNotice is the number of a task's failed attempts for which its grain gets one notice.
const failuresPerNotice = 4

// noticeMethod returns the method with which a grain takes notices, or "".
func noticeMethod(g *grain) string {
	if k, ok := g.kind.kind.(kind.Noticer); ok {
		return k.NoticeMethod()
	}
	return ""
}

// notify adds a notice to a grain's inbox, if its kind takes notices. Unlike other messages, a notice is
// never refused because the inbox is full.
func (ml *mail) notify(g *grain, n kind.Notice) {
	s, method := ml.shard, noticeMethod(g)
	if method == "" {
		return
	}
	request, _ := json.Marshal(n) // it has only a string and flags
	msg := s.subscriptions.newMessage(g.address(), g.address(), method, request)
	msg.NextAtMs = max(s.now(), 1)
	ml.keep(g, g.ownInbox(), msg)
	ml.scheduleTurn(s.rt.catalog.Index(g.kind.kind.Name()), g)
}

// notifyDrop is called when an operator has dropped a message. Dropping a notice must not cause another.
func (ml *mail) notifyDrop(g *grain, msg *message) {
	isNotice := msg.GetMethod() == noticeMethod(g) && msg.GetDueAtMs() == 0
	if msg.sentBy(g) && !isNotice {
		ml.notify(g, kind.Notice{Name: msg.GetName(), Dropped: true})
	}
}
