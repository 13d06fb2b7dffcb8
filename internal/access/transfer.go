package access

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/fanout"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// anyKind stands for all kinds. A request for anyKind requires the right for all keys of all
// kinds.
const anyKind = "*"

// scanPart returns the right to read all keys with the request's prefix, of one kind or of all
// kinds.
func scanPart(request proto.Message, i int) (right, bool) {
	q, ok := request.(interface {
		GetKind() string
		GetPrefix() string
	})
	if !ok {
		return right{}, i == 0
	}
	r := right{verb: read, kind: q.GetKind(), key: q.GetPrefix(), all: true}
	if r.kind == "" {
		r.kind = anyKind
	}
	return r, i == 0
}

// importPart returns four rights for each imported key. The first three are write rights: one for the
// key itself, one for the recipients of the key's messages and feeds, and one for the locks whose
// fencing tokens guard the key. The fourth is the right to operate, if the key has messages,
// subscribers or the stored results of users. Grains trust the senders and users that the import names.
func importPart(request proto.Message, i int) (right, bool) {
	q, ok := request.(interface {
		GetKind() string
		GetKeys() []*quernv1.KeyRecord
	})
	if !ok {
		return right{}, i == 0
	}
	if i/4 >= len(q.GetKeys()) {
		r := right{verb: known}
		if raise, ok := request.(*quernv1.TransferServiceImportRequest); ok { // an import that carries no keys only raises the epoch of one key's shard
			r = right{verb: write, kind: q.GetKind(), key: raise.GetKey()}
		}
		return r, i == 0
	}
	record, all := q.GetKeys()[i/4], right{verb: anything}
	switch i % 4 {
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
		for _, mark := range record.GetGuards() {
			all = all.withWrite(handles.KindLock, mark.GetLock())
		}
	default:
		if len(record.GetMessages()) > 0 || publishes(record) || namesUsers(record) {
			all = right{verb: operate}
		}
	}
	return all, true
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
