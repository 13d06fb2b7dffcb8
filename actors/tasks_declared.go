package actors

import (
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/slots"
	"github.com/quern-io/quern/internal/kind"
)

// declaredTask is what a node keeps for each task that its program declares.
type declaredTask struct {
	share *slots.Task
	logs  [taskTroubles]logQuota
}

// declaredTasks finds the tasks of the node's program. The table is immutable once the runtime exists.
type declaredTasks struct {
	byKind []map[string]*declaredTask // indexed like Runtime.kinds
	// unknown stands for the tasks that the program lacks, and for the queue entries whose task is unknown.
	unknown *declaredTask
}

// declareTasks gives each task of the program a share of the slots.
func (r *Runtime) declareTasks() {
	d := &r.declaredTasks
	d.byKind = make([]map[string]*declaredTask, len(r.kinds))
	for i, k := range r.kinds {
		tasker, ok := k.kind.(kind.Tasker)
		if !ok {
			continue
		}
		d.byKind[i] = make(map[string]*declaredTask)
		for _, name := range tasker.TaskNames() {
			d.byKind[i][name] = &declaredTask{share: r.taskSlots.Declare(r.catalog.CurrentName(k.kind.Name()), name)}
		}
	}
	d.unknown = &declaredTask{share: r.taskSlots.Declare("", "")}
}

// find returns a task of a kind. An empty name stands for the kind's only task.
func (d *declaredTasks) find(kindIndex int, name string) *declaredTask {
	tasks := d.byKind[kindIndex]
	if task := tasks[name]; task != nil {
		return task
	}
	if name == "" && len(tasks) == 1 {
		for _, only := range tasks {
			return only
		}
	}
	return d.unknown
}

// line returns the line in which a task with the given label waits for a slot.
func (d *declaredTasks) line(kindIndex int, label record.TaskLabel) *slots.Line {
	return d.find(kindIndex, label.Task).share.Line(label.Retry)
}

// needsLabel reports whether a queue entry would wait in the wrong line without its label.
func (d *declaredTasks) needsLabel(kindIndex int, label record.TaskLabel) bool {
	return label.Retry || len(d.byKind[kindIndex]) > 1
}

// TaskBacklog describes a task whose attempts wait.
type TaskBacklog = slots.Backlog

// TaskBacklogs returns the tasks whose attempts are due, but wait for a slot or for the pace of retries.
func (r *Runtime) TaskBacklogs() (all []TaskBacklog) {
	for _, task := range r.taskSlots.Tasks() {
		if b := r.taskSlots.Backlog(task); b.For > 0 {
			all = append(all, b)
		}
	}
	return all
}

// taskTrouble is a way in which an attempt can go wrong. Each has its own quota in the log, so that a
// frequent one does not hide a rare one.
type taskTrouble int

const (
	taskFailed taskTrouble = iota
	taskGaveUp
	taskPanicked
	taskAbandoned
	taskTroubles // the number of values
)

// taskFailureLog is like taskLog for one line that an outage could cause for every attempt.
func (r *Runtime) taskFailureLog(kindIndex int, key, task string, why taskTrouble) *slog.Logger {
	quota := &r.declaredTasks.find(kindIndex, task).logs[why]
	return quota.limit(r.taskLog(kindIndex, key, task))
}

// A logQuota allows logBurst lines at once, and then one line per logEvery.
const (
	logBurst = 10
	logEvery = 10 * time.Second
)

// logQuota limits how often a line is logged. Its methods may be called concurrently.
type logQuota struct {
	mu      sync.Mutex
	full    time.Time // when a whole burst is allowed again
	omitted int       // the lines since the last one that was allowed
}

// limit returns the logger for one line, which discards the line if the quota is used up. The next line
// that is allowed has the number of discarded ones.
func (q *logQuota) limit(log *slog.Logger) *slog.Logger {
	q.mu.Lock()
	defer q.mu.Unlock()
	used := max(0, time.Until(q.full))
	if used > (logBurst-1)*logEvery {
		q.omitted++
		return slog.New(slog.DiscardHandler)
	}
	q.full = time.Now().Add(used + logEvery)
	if q.omitted > 0 {
		log = log.With(slog.Int("omitted", q.omitted))
		q.omitted = 0
	}
	return log
}
