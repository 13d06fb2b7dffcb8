package health

import (
	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/internal/observe/problem"
)

// taskFindings names the tasks whose attempts have been waiting for long.
func taskFindings(backlogs []actors.TaskBacklog) (found findings) {
	for _, b := range backlogs {
		if b.For <= problem.TasksWait.Duration() {
			continue
		}
		name := "the task " + b.Kind + "/" + b.Task
		if b.Task == "" {
			name = "the tasks that an earlier release has queued"
		}
		if b.Paced {
			found.add(problem.RetriesWait, "retries of %s have been waiting for %.0f s, because many attempts have failed", name, b.For.Seconds())
		} else {
			found.add(problem.TasksWait, "attempts of %s have been waiting for slots for %.0f s, while %d run", name, b.For.Seconds(), b.Running)
		}
	}
	return found
}

// NamedBacklogs is the most grains with a backlog of messages that a node names.
const NamedBacklogs = 10

// backlogFindings names the grains at which many messages wait.
func backlogFindings(backlogs []actors.Backlog) (found findings) {
	for _, b := range backlogs {
		effect := ""
		switch {
		case b.IsStuck() || b.Uncounted > 0:
			effect = ": it has been stuck, so they wait on disk"
		case b.Slows:
			effect = ": its senders get OVERLOADED"
		}
		one := found.add(problem.GrainBacklog, "about %d messages are waiting at %s/%s%s", b.Messages+b.Uncounted, b.Kind, b.Key, effect)
		one.Urgent = b.Slows || b.Uncounted > 0
		one.Kind, one.Key = b.Kind, b.Key
	}
	return found
}

// overloadFindings reports that the node sheds calls.
func overloadFindings(o *actors.Overload) (found findings) {
	if o != nil {
		found.add(problem.Overloaded,
			"the node is overloaded, and sheds calls that wait too long for a processor: the handlers of %s take %v per run", o.Kind, o.Took)
	}
	return found
}

// clientFindings reports that the memory for clients is nearly used up.
func clientFindings(used, limit int64) (found findings) {
	if limit > 0 && float64(used) > problem.ClientMemoryFull.Share*float64(limit) {
		found.add(problem.ClientMemoryFull, "streams, requests and unread replies use %d of %d MiB: new streams and large reads are refused first, and then large requests", used>>20, limit>>20)
	}
	return found
}
