package kind

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// A task and a periodic reminder are stored as messages whose method starts with one of these
// prefixes. No handler has such a name, so an earlier release keeps these messages and does not run
// them.
const (
	TaskPrefix = "task:"
	TickPrefix = "tick:"
)

// MaxTaskTimeout is the longest time limit that an attempt of a task can have.
const MaxTaskTimeout = 365 * 24 * time.Hour

// MaxIdleTimeout is the longest time limit that [DoubleTimeout] returns.
const MaxIdleTimeout = 2 * time.Hour

// DoubleTimeout returns the idle timeout of the attempt that follows one which has exceeded d.
func DoubleTimeout(d time.Duration) time.Duration { return min(2*d, MaxIdleTimeout) }

// Tasker is a Kind that may have tasks. Its methods may be called concurrently.
type Tasker interface {
	Kind
	// TaskNames returns the names of the kind's tasks.
	TaskNames() []string
	// Task returns the task with the given name, or nil if the kind has no such task.
	Task(name string) Task
}

// Task is work that a grain starts, and that runs off the shard without access to the grain's state.
type Task interface {
	// Run runs one attempt, and returns the encoded reply. The error is either ErrInterrupted or a
	// *failure.Error. The reasons REFUSED and LIMIT end the task, as does [ErrUnencodable]. Any other error fails only the
	// attempt, and its RetryAfter is the least delay before the next one. Run may be called concurrently.
	Run(ctx context.Context, run *TaskRun) (reply []byte, err error)
	// Versions returns the current versions of the request and the reply; see [AppendVersion].
	Versions() (request, reply uint32)
	// Supervised reports whether the task ends with its first attempt that returns, and instead of being parked.
	Supervised() bool
}

// ErrLater is the cause of the error of an attempt that has not failed, but wants another after its RetryAfter.
var ErrLater = errors.New("kind: the attempt has asked to be repeated later")

// ErrUnencodable is the cause of the error of an attempt that has succeeded, but whose reply cannot be encoded. It ends the task.
var ErrUnencodable = errors.New("kind: the reply cannot be encoded")

// RefusedWrite is the cause of the error of an attempt that has ended because its last write was refused. The
// value names that write.
type RefusedWrite string

func (w RefusedWrite) Error() string { return "kind: the write " + string(w) + " was refused" }

// ErrInterrupted is returned by [Task.Run] to discard an attempt that has not failed, as a shard
// move does. Only package grainstest returns this error.
var ErrInterrupted = errors.New("kind: the attempt was interrupted")

// TaskRun is one attempt of a [Task].
type TaskRun struct {
	// SlowRun has the identity of the task, and records the attempt's calls to grains.
	SlowRun

	// Kind is the current name of the task's kind, and Key is the key of its grain. Request is encoded
	// as in a GrainCommand, and must not be changed.
	Kind, Key string
	Request   []byte
	// Ticket and Attempt identify the attempt to the task's grain; see GrainCaller.
	Ticket  uint64
	Attempt uint32
	// NewWork is [Message.NewWork], unless the task has left memory since.
	NewWork bool
	// AtMostOnce is as in [Message]. Untried is set if the attempt has returned without beginning the task's work, so that
	// another may follow.
	AtMostOnce bool
	Untried    atomic.Bool
	// MayOmitKeys is set if the task's grain fences a write even if that has no idempotency key, and is on this node.
	MayOmitKeys atomic.Bool
	// Strays has a channel for each attempt of the grain that has been canceled, and that a former owner of the shard may still
	// run. The channel is closed once the attempt has ended, or the shard no longer waits for it.
	Strays []<-chan struct{}
	// Began is when the attempt began, in Unix milliseconds on the shard's clock.
	Began int64
	// Cluster is the ID of the store in which the task was started.
	Cluster [16]byte
	// Log and Invoker are as in [Shard].
	Log     *slog.Logger
	Invoker handles.Invoker
	// Remark is set when the attempt ends. If it has panicked, the remark is appended to its error.
	Remark string
	// Unfinished is set if a later task may continue the attempt's work, so that the intent log must outlast this task.
	Unfinished atomic.Bool
}

// TaskResult describes a task that has ended, for the turn in which its grain receives the result.
// The turn's command holds the task's name, after TaskPrefix, and the task's request.
type TaskResult struct {
	// Name is the name under which the grain started the task, or empty.
	Name string
	// Identity and Cluster are as in the task's attempts.
	Identity Identity
	Cluster  [16]byte
	// Reply is the encoded reply. It is valid only if Err is nil.
	Reply []byte
	Err   *failure.Error
	// Excused is set if Err does not count as a failure. Refused is the write that has caused Err, if any.
	Excused bool
	Refused RefusedWrite
	// AfterExpiry is set if the grain has expired since it started the task.
	AfterExpiry bool
}
