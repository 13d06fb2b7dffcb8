package fanout

import (
	"errors"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The methods of the messages that subscriptions use. No kind can declare these names, so a release
// without subscriptions keeps such a message waiting.
const (
	// MethodPublish and MethodReceipts are handled by the publisher's kind. Their requests are a
	// [Job] and a FeedReceipts, respectively.
	MethodPublish  = "$publish"
	MethodReceipts = "$receipts"
	// MethodEntry is handled by the subscriber's kind. Its request is a FeedMessage.
	MethodEntry = "$entry"
	// MethodEnvelope and the methods after it are handled by the runtime. The request of
	// MethodEnvelope is a FeedEnvelope, and the other requests are FeedMessages.
	MethodEnvelope   = "$envelope"
	MethodCheckpoint = "$checkpoint"
	MethodRefused    = "$refused"
	MethodCancel     = "$cancel"
)

// IsMethod reports whether a method is one of the methods above.
func IsMethod(method string) bool {
	switch method {
	case MethodPublish, MethodReceipts, MethodEntry, MethodEnvelope, MethodCheckpoint, MethodRefused, MethodCancel:
		return true
	default:
		return false
	}
}

// Name returns the name of the messages that a feed sends to one method of a subscriber. Messages
// with the same sender and the same name are processed in order.
func Name(m *storev1.FeedMessage) string { return m.GetFeed() + "/" + m.GetMethod() }

// Encode returns m as the request of a message.
func Encode(m *storev1.FeedMessage) []byte {
	b, _ := m.MarshalVT() // generated code cannot fail for these fields
	return b
}

// deliveryBytes is what each message in an envelope adds to the envelope's weight, in addition to
// its request. The runtime's limits on bytes thereby also limit the number of handlers that one
// delivery runs.
const deliveryBytes = 512

// Weight estimates the bytes that an encoded envelope occupies after it has been unpacked.
func Weight(envelope []byte) int {
	const keysField, entriesField = 1, 2
	keys, each := 0, 0
	kind.EachField(envelope, func(field protowire.Number, _ uint64, b []byte) bool {
		switch field {
		case keysField:
			keys++
		case entriesField:
			each += len(b) + deliveryBytes
		default:
		}
		return true
	})
	return keys * max(each, deliveryBytes)
}

// Envelope is a decoded MethodEnvelope message.
type Envelope struct {
	content storev1.FeedEnvelope
	outer   *storev1.MessageRecord
	name    string
}

// positionShift is the bit of MessageRecord.OriginShard at which a message's position in its
// envelope starts. The numbers of shards fit into the lower bits.
const positionShift = 16

var errEnvelope = errors.New("the envelope of a feed's entries is malformed")

// Open decodes a MethodEnvelope message. The result refers to m.
func Open(m *storev1.MessageRecord) (*Envelope, error) {
	e := &Envelope{outer: m}
	c := &e.content
	if c.UnmarshalVT(m.GetRequest()) != nil || len(c.GetKeys())*(len(c.GetEntries())+1) > math.MaxUint16 {
		return nil, errEnvelope
	}
	first := c.GetCheckpoint()
	if len(c.GetEntries()) > 0 {
		first = c.GetEntries()[0]
	}
	var header storev1.FeedMessage
	if header.UnmarshalVTUnsafe(first) != nil {
		return nil, errEnvelope
	}
	e.name = Name(&header)
	return e, nil
}

// Keys returns the keys of the subscribers.
func (e *Envelope) Keys() []string { return e.content.GetKeys() }

// Len returns the number of messages for the subscriber with the given index.
func (e *Envelope) Len(subscriber int) int {
	n := len(e.content.GetEntries())
	if _, checked := slices.BinarySearch(e.content.GetChecked(), uint32(subscriber)); checked {
		n++
	}
	return n
}

// Unpack fills an empty record with message i of the subscriber with the given index. Each message
// gets an origin of its own, which is the same whenever the envelope is unpacked. The messages of
// all subscribers share their requests.
func (e *Envelope) Unpack(to *storev1.MessageRecord, subscriber, i int) {
	m, entries := e.outer, e.content.GetEntries()
	to.Method, to.Request = MethodCheckpoint, e.content.GetCheckpoint()
	if i < len(entries) {
		to.Method, to.Request = MethodEntry, entries[i]
	}
	position := uint32(subscriber*(len(entries)+1) + i + 1)
	to.Kind = m.GetKind()
	to.Key = e.content.GetKeys()[subscriber]
	to.Name = e.name
	to.FromKind = m.GetFromKind()
	to.FromKey = m.GetFromKey()
	to.SentAtMs = m.GetSentAtMs()
	to.OriginShard, to.OriginNumber = m.GetOriginShard()|position<<positionShift, m.GetOriginNumber()
}
