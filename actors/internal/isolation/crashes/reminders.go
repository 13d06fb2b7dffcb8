package crashes

import (
	"math"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A handler can start a goroutine that ends the process after the handler has returned. That repeats by itself if the
// handler belongs to a periodic reminder, or to a reminder that sets itself again. After repeated losses, the reminders
// of one grain and method therefore share an additional mark, which outlasts their handlers. That lasts for ten
// minutes after the last loss.

// reminderMarkFor is how long the process must outlive the first of those reminders to clear them.
const reminderMarkFor = 10 * second

// remindersRun describes all reminders of a grain that have the method of m.
func remindersRun(grain kind.Address, m *storev1.MessageRecord) Run {
	run := MessageRun(grain, m)
	run.Identify(math.MaxUint64, xxhash.Sum64String(run.Method)) // no shard has that number
	return run
}

// marksReminders reports whether further reminders get a shared mark. Each mark rewrites the whole record, so their
// number is small at first, and doubles with each loss.
func (l *Ledger) marksReminders() bool {
	return l.lostAgainWithin(keptFor) && len(l.entries) < min(8<<len(l.losses), maxNewMarks)
}

// admitReminder decides about a message by its shared mark, if it needs one. [Ledger.End] need not follow.
func (l *Ledger) admitReminder(grain kind.Address, m *storev1.MessageRecord) Decision {
	if m.GetDueAtMs() == 0 || m.GetTask() != nil {
		return Decision{}
	}
	if own := l.entries[MessageRun(grain, m).ID]; own != nil && own.restricted() {
		return Decision{}
	}
	run := remindersRun(grain, m)
	if l.entries[run.ID] == nil {
		if !l.marksReminders() {
			return Decision{}
		}
		l.add(storedEntry{Run: run})
	}
	d := l.admit(run, true, 0)
	if e := l.current; e != nil && e.clearAt == 0 {
		e.clearAt = l.shard.Now() + reminderMarkFor
	}
	l.Retry()
	return d
}
