package record

import (
	"strconv"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// KeepsFailing is the number of failures at which a message needs an operator's attention.
const KeepsFailing = 3

// ManyFailures is the number of failures at which a message is not expected to succeed soon. A message that is parked, or
// has a long delay after a crash, gets that number at once.
const ManyFailures = 10

// MessageID returns the ID under which operators see a message.
func MessageID(m *storev1.MessageRecord) string {
	return strconv.FormatUint(uint64(m.GetOriginShard()), 10) + "-" + strconv.FormatUint(m.GetOriginNumber(), 36)
}

// Handler returns the name under which the kind has declared a message's method or task.
func Handler(m *storev1.MessageRecord) string {
	switch {
	case m.GetTask() != nil:
		return strings.TrimPrefix(m.GetMethod(), kind.TaskPrefix)
	case m.GetRepeat() != nil:
		return strings.TrimPrefix(m.GetMethod(), kind.TickPrefix)
	default:
		return m.GetMethod()
	}
}

// Kept reports whether a message is waiting for an operator, with no further try scheduled.
func Kept(m *storev1.MessageRecord) bool { return m.GetNextAtMs() == 0 }

// FailedOrRefused reports whether a message has failed, or was refused and waits for an operator.
func FailedOrRefused(m *storev1.MessageRecord) bool { return m.GetFailure() != "" || Kept(m) }

// FirstDue returns the earliest time at which a message could have been processed.
func FirstDue(m *storev1.MessageRecord) int64 { return max(m.GetSentAtMs(), m.GetDueAtMs()) }

// AwaitsKind reports whether a message has been marked by a node that does not serve its kind.
func AwaitsKind(m *storev1.MessageRecord) bool { return FailedWith(m, failure.UnknownKind) }

// FailedWith reports whether the stored failure of a message has the given reason; see [FailureText].
func FailedWith(m *storev1.MessageRecord, reason failure.Reason) bool {
	name, _, found := strings.Cut(m.GetFailure(), ":")
	return found && name == reason.String()
}

// Stuck reports whether a message needs an operator's attention.
func Stuck(m *storev1.MessageRecord) bool {
	return Kept(m) || AwaitsKind(m) || (m.GetFailure() != "" && m.GetFailures() >= KeepsFailing)
}

// IsEnvelope reports whether a message has to be unpacked when it arrives; see package fanout.
func IsEnvelope(m *storev1.MessageRecord) bool {
	return m.GetMethod() == fanout.MethodEnvelope && m.GetRefusal() == nil
}

// FeedHeader returns the request of a message to a subscriber. The result is empty if the request is
// malformed.
func FeedHeader(m *storev1.MessageRecord) *storev1.FeedMessage {
	header := new(storev1.FeedMessage)
	if header.UnmarshalVT(m.GetRequest()) != nil {
		header.Reset()
	}
	return header
}
