package record

import (
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/kind/fanout"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The lowest numbers of an inbox belong to marks, which precede all messages, because no epoch is 0. A mark stands for a change that some stored
// messages have yet to undergo. Its OriginNumber is the highest number of those.
const (
	// PurgedMessages marks a purge.
	PurgedMessages = iota
	// CanceledTasks marks a deletion, which has canceled the surplus tasks.
	CanceledTasks
	// ExpiredTasks marks an expiry, which the surplus tasks outlive.
	ExpiredTasks
	// MarkCount is the number of marks.
	MarkCount
)

// MarkMessages makes m a mark. It has the form of a reminder that is never due, and whose request no reader examines.
func MarkMessages(m *storev1.MessageRecord, of, key string, upTo uint64) {
	m.Kind, m.Key = of, key
	m.FromKind, m.FromKey = of, key
	m.Method, m.Request = kind.MethodExpire, []byte("{}")
	m.DueAtMs, m.NextAtMs = kind.MaxDue, kind.MaxDue
	m.OriginNumber = max(m.GetOriginNumber(), upTo)
}

// InboxMarks has the highest number that each mark of an inbox affects, or 0.
type InboxMarks [MarkCount]uint64

// Removes reports whether the message with the given number is only waiting to be deleted. A purge spares the messages that
// control subscriptions, because other grains wait for their effects.
func (upTo *InboxMarks) Removes(m *storev1.MessageRecord, number uint64) bool {
	isSpared := fanout.IsMethod(m.GetMethod()) && m.GetMethod() != fanout.MethodEntry
	return (number <= upTo[PurgedMessages] && !isSpared) || (number <= upTo[CanceledTasks] && IsSurplusTask(m))
}

// Outlives reports whether the message with the given number is a task whose field AfterExpiry has yet to be set.
func (upTo *InboxMarks) Outlives(m *storev1.MessageRecord, number uint64) bool {
	return number <= upTo[ExpiredTasks] && IsSurplusTask(m)
}
