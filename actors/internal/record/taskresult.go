package record

import (
	"math"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// StoredRefusal reverses [RefusalOf].
func StoredRefusal(why *failure.Error) *storev1.Refusal {
	return &storev1.Refusal{Reason: why.Reason.String(), Message: why.Message, Name: string(why.Refusal()), Details: why.Details()}
}

// HomeStore returns the ID of the store in which a task was started.
func HomeStore(task *storev1.TaskRecord) (id [16]byte) {
	copy(id[:], task.GetStoreId())
	return id
}

// EndedTask returns the record of a task that has ended with a reply, or with an error unless that is nil.
func EndedTask(task *storev1.TaskRecord, reply []byte, err *failure.Error) *storev1.TaskRecord {
	ended := &storev1.TaskRecord{Attempt: task.GetAttempt(), Ended: true, Reply: reply, StoreId: task.GetStoreId()}
	if err != nil {
		ended.Error = StoredRefusal(KeptRefusal(err))
		ended.FirstRetryMs = uint32(min(max(err.RetryAfter.Milliseconds(), 0), math.MaxUint32))
		ended.Excused = task.GetExcused()
		if write, ok := err.Cause.(kind.RefusedWrite); ok {
			ended.RefusedWrite = string(write)
		}
	}
	return ended
}

// TaskResult returns the result in a message whose task is one of [EndedTask].
func TaskResult(m *storev1.MessageRecord, identity kind.Identity) *kind.TaskResult {
	task := m.GetTask()
	result := &kind.TaskResult{Name: m.GetName(), Identity: identity, Cluster: HomeStore(task), Reply: task.GetReply()}
	if task.GetError() != nil {
		result.Err = RefusalOf(task.GetError())
		result.Err.RetryAfter = time.Duration(task.GetFirstRetryMs()) * time.Millisecond
		result.Excused = task.GetExcused()
		result.Refused = kind.RefusedWrite(task.GetRefusedWrite())
	}
	return result
}
