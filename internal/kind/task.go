package kind

import (
	"context"
	"errors"
	"log/slog"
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
	// *failure.Error. The reasons REFUSED and LIMIT end the task. Any other reason fails only the
	// attempt, and its RetryAfter is the least delay before the next one. Run may be called concurrently.
	Run(ctx context.Context, run *TaskRun) (reply []byte, err error)
	// Versions returns the current versions of the request and the reply; see [AppendVersion].
	Versions() (request, reply uint32)
}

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
	// Cluster is the ID of the store in which the task was started.
	Cluster [16]byte
	// Log and Invoker are as in [Shard].
	Log     *slog.Logger
	Invoker handles.Invoker
	// Remark is set when the attempt ends. If it has panicked, the remark is appended to its error.
	Remark string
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
}
