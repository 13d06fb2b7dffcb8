package proof

import (
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Mail is what a shard has proved about its inboxes. Its lists may also describe messages that are gone.
type Mail struct {
	// Unread is the key from which nothing is known about the records. It is nil if the lists cover them all.
	Unread []byte `json:"unread,omitempty"`
	// Failed has the key prefix of each inbox with a message that has failed or was refused, and the key of each
	// malformed message.
	Failed [][]byte `json:"failed,omitempty"`
	// Classes has the class of each message.
	Classes []Class `json:"classes,omitempty"`
}

// Class says which types of a program some messages contain.
type Class struct {
	// Inbox is the kind in whose inboxes the messages are.
	Inbox string `json:"inbox"`
	// Fed is set for the entries of feeds. The other fields are then empty, because decoding them is costly.
	Fed bool `json:"fed,omitempty"`

	Kind    string `json:"kind,omitempty"`
	Handler string `json:"handler,omitempty"`
	// Request and Reply are versions. Reply is 0 unless the messages are tasks.
	Request uint32 `json:"request,omitempty"`
	Reply   uint32 `json:"reply,omitempty"`
	// Ended is set for tasks that have ended.
	Ended bool `json:"ended,omitempty"`
}

// ClassOf returns the class of a message in an inbox of the given kind.
func ClassOf(inbox string, msg *storev1.MessageRecord) Class {
	if record.IsEnvelope(msg) || msg.GetMethod() == fanout.MethodEntry {
		return Class{Inbox: inbox, Fed: true}
	}
	c := Class{Inbox: inbox, Kind: msg.GetKind(), Handler: record.Handler(msg)}
	c.Request, _ = kind.CutVersion(msg.GetRequest())
	if task := msg.GetTask(); task != nil {
		c.Reply, _ = kind.CutVersion(task.GetReply())
		c.Ended = task.GetEnded()
	}
	return c
}
