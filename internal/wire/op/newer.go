package op

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A node of the previous release ignores the fields that it does not know. It would thus create a counter without
// the TTL of its add, and a rate limit would never end. So clients and routers keep such requests from it.

// ErrTooNew is the error of a request for which [IsNewer] is true, if a node of the previous release might get it.
var ErrTooNew = failure.New(failure.StateTooNew,
	"an add cannot set a counter's TTL until every node runs this release of Quern; nothing was done").After(time.Second)

// IsNewer reports whether the previous release would silently ignore a part of a request.
func IsNewer(request proto.Message) bool {
	switch q := request.(type) {
	case *quernv1.CounterServiceAddRequest:
		return q.GetTtl().AsDuration() != 0
	case *quernv1.TransactionServiceCommitRequest:
		return slices.ContainsFunc(q.GetOperations(), func(o *quernv1.TransactionOperation) bool { return IsNewer(o.GetCounterAdd()) })
	default:
		return false
	}
}

// IsNewerEncoded is like [IsNewer] for an encoded request.
func IsNewerEncoded(m *handles.Method, encoded []byte) bool {
	var request proto.Message
	switch m {
	case invoke.CounterAdd:
		request = new(quernv1.CounterServiceAddRequest)
	case invoke.TransactionCommit:
		request = new(quernv1.TransactionServiceCommitRequest)
	default:
		return false
	}
	return proto.Unmarshal(encoded, request) == nil && IsNewer(request)
}
