package record

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// These are the first bytes of the keys in a shard's task queue, and of the labels of its entries.
const (
	TableTaskQueue = 'q'
	TableTaskLabel = 'p'
)

// QueuedTask is an entry of the task queue. It names the grain whose inbox holds the task.
type QueuedTask struct {
	Ticket    uint64
	Kind, Key string
	Label     TaskLabel // zero if the entry has none
}

// TaskLabel tells which task an entry of the queue stands for, so that a shard can choose among the
// entries without loading their grains. It affects only the order in which tasks start. Releases up to
// 0.4.0 neither write nor delete labels.
type TaskLabel struct {
	Task  string
	Retry bool // an earlier attempt has failed
}

// AppendTaskLabelKey appends the key of the label of a queue entry.
func AppendTaskLabelKey(b []byte, ticket uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, TableTaskLabel), ticket)
}

// Append appends the value of a label.
func (l TaskLabel) Append(b []byte) []byte {
	flags := byte(0)
	if l.Retry {
		flags = 1
	}
	return append(append(b, flags), l.Task...)
}

// ParseTaskLabel parses a label. It returns false if key and value are not a label.
func ParseTaskLabel(key, value []byte) (ticket uint64, _ TaskLabel, ok bool) {
	if len(key) != 1+8 || key[0] != TableTaskLabel || len(value) == 0 {
		return 0, TaskLabel{}, false
	}
	return binary.BigEndian.Uint64(key[1:]), TaskLabel{Task: string(value[1:]), Retry: value[0]&1 != 0}, true
}

// AppendTaskQueueKey appends the key of an entry of the task queue. The keys sort by their tickets.
func AppendTaskQueueKey(b []byte, ticket uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, TableTaskQueue), ticket)
}

// AppendTaskQueueValue appends the value of an entry of the task queue.
func AppendTaskQueueValue(b []byte, kind, key string) []byte {
	return append(appendName(b, kind), key...)
}

// ParseQueuedTask parses an entry of the task queue. It returns false if key and value are not such
// an entry.
func ParseQueuedTask(key, value []byte) (_ QueuedTask, ok bool) {
	kindName, keyName, ok := CutName(value)
	if !ok || len(key) != 1+8 || key[0] != TableTaskQueue {
		return QueuedTask{}, false
	}
	return QueuedTask{Ticket: binary.BigEndian.Uint64(key[1:]), Kind: string(kindName), Key: string(keyName)}, true
}

// StoredRefusal reverses [RefusalOf].
func StoredRefusal(why *failure.Error) *storev1.Refusal {
	return &storev1.Refusal{Reason: why.Reason.String(), Message: why.Message, Name: string(why.Refusal()), Details: tag.Details(why)}
}

// HomeStore returns the ID of the store in which a task was started.
func HomeStore(task *storev1.TaskRecord) (id [16]byte) {
	copy(id[:], task.GetStoreId())
	return id
}

var errCanceled = failure.New(failure.Canceled, "the task was canceled")

// EndedTask returns the record of a task that has ended with a reply, or with an error unless that is nil. If the task
// has been canceled, it has that result instead.
func EndedTask(task *storev1.TaskRecord, reply []byte, err *failure.Error) *storev1.TaskRecord {
	ended := &storev1.TaskRecord{Attempt: task.GetAttempt(), Ended: true, Reply: reply, StoreId: task.GetStoreId(), AfterExpiry: task.GetAfterExpiry()}
	ended.ReportsCancellation, ended.Canceled = task.GetReportsCancellation(), task.GetCanceled()
	if task.GetCanceled() {
		ended.Reply, err = nil, errCanceled
	}
	if err != nil {
		ended.Error = StoredRefusal(KeptRefusal(err))
		ended.FirstRetryMs = uint32(min(max(err.RetryAfter.Milliseconds(), 0), math.MaxUint32))
		ended.Excused = task.GetExcused()
		if write, ok := tag.Cause(err).(kind.RefusedWrite); ok {
			ended.RefusedWrite = string(write)
		}
	}
	return ended
}

// MayHaveRun returns the result of a task that must run at most once, and of which nobody knows whether it has.
func MayHaveRun(m *storev1.MessageRecord, why string) *failure.Error {
	return failure.New(failure.OutcomeUnknown, "the task %s runs at most once, and may have had its effect: %s", Handler(m), why)
}

// IsSurplusTask reports whether a message is a task that waits for room in its inbox. Any other task has a due time.
func IsSurplusTask(m *storev1.MessageRecord) bool { return m.GetTask() != nil && m.GetDueAtMs() == 0 }

// AdmitSurplusTask turns a surplus task into an ordinary one.
func AdmitSurplusTask(m *storev1.MessageRecord) {
	m.DueAtMs = max(m.GetSentAtMs(), 1)
	m.NextAtMs = m.GetDueAtMs()
}

// EndCopiedTask ends the task in a copy of a message, if the copy must not run it. The original may still do so.
func EndCopiedTask(m *storev1.MessageRecord) {
	task := m.GetTask()
	if task.GetEnded() || (task.GetAtMostOnce() == 0 && !task.GetCanceled()) {
		return
	}
	m.Task = EndedTask(task, nil, MayHaveRun(m, "its grain was exported"))
	m.Failures, m.Failure = 0, ""
}

// PrecedesExpiry reports whether something that a grain has scheduled for itself must run before the grain expires. That is
// so for its reminders and the results of its tasks, if they were due by then, but not for ticks. An expiry that has no time
// has canceled the later ones already; see kind.LaterReminders.
func PrecedesExpiry(m *storev1.MessageRecord, expiry, now int64) bool {
	if expiry == kind.LongExpired {
		expiry = now
	}
	if task := m.GetTask(); task != nil && (!task.GetEnded() || task.GetAfterExpiry()) {
		return false
	}
	return m.GetDueAtMs() <= expiry && m.GetRepeat() == nil && m.GetMethod() != kind.MethodExpire
}

// IsRefusedReminder reports whether a message is a reminder that its own grain has refused, and that awaits the handler for
// that refusal.
func IsRefusedReminder(m *storev1.MessageRecord) bool {
	return m.GetRefusal() != nil && m.GetDueAtMs() != 0 && !Kept(m) && m.GetKey() == m.GetFromKey() && m.GetKind() == m.GetFromKind()
}

// TaskResult returns the result in a message whose task is one of [EndedTask].
func TaskResult(m *storev1.MessageRecord, identity kind.Identity) *kind.TaskResult {
	task := m.GetTask()
	result := &kind.TaskResult{Name: m.GetName(), Identity: identity, Cluster: HomeStore(task), Reply: task.GetReply(), AfterExpiry: task.GetAfterExpiry()}
	if task.GetError() != nil {
		result.Err = RefusalOf(task.GetError())
		result.Err.RetryAfter = time.Duration(task.GetFirstRetryMs()) * time.Millisecond
		result.Excused = task.GetExcused()
		result.Refused = kind.RefusedWrite(task.GetRefusedWrite())
	}
	return result
}
