package access

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// anyKind stands for all kinds. A request for anyKind requires the right for all keys of all
// kinds.
const anyKind = "*"

// scanItem returns the right to read all keys with the request's prefix, of one kind or of all
// kinds.
func scanItem(request proto.Message, i int) (right, bool) {
	q, ok := request.(interface {
		GetKind() string
		GetPrefix() string
	})
	if !ok {
		return right{}, i == 0
	}
	return right{verb: read, kind: cmp.Or(q.GetKind(), anyKind), key: q.GetPrefix(), all: true}, i == 0
}

// importRequest is the request of Import or Compare.
type importRequest interface {
	GetKind() string
	GetKeys() []*quernv1.KeyRecord
	GetAllowFutureEpoch() bool
	GetStatesOnly() bool
}

// importItem returns five rights for each imported key. The first four are write rights: one for the
// key itself, one for the recipients of the key's messages and feeds, one for the senders of those
// messages, to whom a refusal returns, and one for the locks whose fencing tokens guard the key. The
// fifth is the right to operate, if the key has data that names a user or acts as a grain. A plain
// message is no such data, because the runtime makes it anonymous.
func importItem(request proto.Message, i int) (right, bool) {
	q, ok := request.(importRequest)
	if !ok {
		return right{}, i == 0
	}
	const items = 5
	if i/items >= len(q.GetKeys()) {
		r := right{verb: known}
		if raise, ok := request.(*quernv1.TransferServiceImportRequest); ok { // an import that carries no keys only raises the epoch of one key's shard
			r = right{verb: write, kind: q.GetKind(), key: raise.GetKey()}
		}
		return r, i == 0
	}
	record, all := q.GetKeys()[i/items], right{verb: anything}
	switch i % items {
	case 0:
		all = all.withWrite(q.GetKind(), record.GetKey())
	case 1:
		if publishes(record) {
			return right{verb: write, kind: anyKind, all: true}, true
		}
		for _, m := range record.GetMessages() {
			if m.GetKind() != q.GetKind() || m.GetKey() != record.GetKey() {
				all = all.withWrite(m.GetKind(), m.GetKey())
			}
		}
	case 2:
		for _, m := range record.GetMessages() {
			of, key := m.GetFromKind(), m.GetFromKey()
			if (of != "" || key != "") && (of != q.GetKind() || key != record.GetKey()) {
				all = all.withWrite(of, key)
			}
		}
	case 3:
		for _, mark := range record.GetGuards() {
			all = all.withWrite(handles.KindLock, mark.GetLock())
		}
	default:
		if slices.ContainsFunc(record.GetMessages(), actsAsGrain) || publishes(record) || namesUsers(record) {
			all = right{verb: operate}
		}
	}
	return all, true
}

// actsAsGrain reports whether a message is a task or a periodic reminder, or belongs to a subscription.
func actsAsGrain(m *storev1.MessageRecord) bool {
	method := m.GetMethod()
	return m.GetTask() != nil || m.GetRepeat() != nil ||
		strings.HasPrefix(method, kind.TaskPrefix) || strings.HasPrefix(method, kind.TickPrefix) || fanout.IsMethod(method)
}

// restrictions holds the imports that need the right to operate because of the node's program.
type restrictions struct {
	kinds    []string
	messages bool
}

// Restrict tells c how the node's program limits its clients, so that an import cannot bypass those
// limits. The given kinds have internal methods, whose effects an imported state could imitate. If there
// is such a kind or an interceptor, no message may be imported without the right to operate either.
// Restrict must be called before the first Check.
func (c *Control) Restrict(kinds []string, intercepts bool) {
	c.restricted = restrictions{kinds, intercepts || len(kinds) > 0}
}

// Restricts reports whether an import needs the right to operate because of Restrict, or because it
// lifts the limit on epochs, or because it replaces states while no operator has paused the grains.
func (c *Control) Restricts(request proto.Message) bool {
	q, ok := request.(importRequest)
	if c == nil || !ok {
		return false
	}
	return q.GetAllowFutureEpoch() || q.GetStatesOnly() || slices.Contains(c.restricted.kinds, q.GetKind()) ||
		(c.restricted.messages && slices.ContainsFunc(q.GetKeys(), func(r *quernv1.KeyRecord) bool { return len(r.GetMessages()) > 0 }))
}

// namesUsers reports whether an imported key has a stored result that belongs to a user.
func namesUsers(record *quernv1.KeyRecord) bool {
	return slices.ContainsFunc(record.GetAnswers(), func(a *quernv1.KeptAnswer) bool { return a.GetRecord().GetUser() != "" })
}

// publishes reports whether an imported key has subscribers, which may be any grains.
func publishes(record *quernv1.KeyRecord) bool {
	return slices.ContainsFunc(record.GetCollections(), func(c *quernv1.KeyCollection) bool { return strings.HasSuffix(c.GetName(), kind.SubscribersSuffix) }) ||
		slices.ContainsFunc(record.GetMessages(), func(m *storev1.MessageRecord) bool { return m.GetMethod() == fanout.MethodEnvelope })
}

// withWrite widens the right r so that r also covers writing another key. The result covers all
// keys that start with the common prefix of the two keys.
func (r right) withWrite(kind, key string) right {
	switch {
	case r.verb == anything:
		return right{verb: write, kind: kind, key: key}
	case r.kind != kind:
		return right{verb: write, kind: anyKind, all: true}
	case r.key != key:
		r.key, r.all = r.key[:shared(r.key, key)], true
	}
	return r
}

// shared returns the length of the common prefix of two keys.
func shared(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}
