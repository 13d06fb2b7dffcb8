package health

import (
	"time"

	"github.com/quern-io/quern/actors"
)

// longBacklog is how long the attempts of a task may wait before that is a problem.
const longBacklog = 10 * time.Second

// taskFindings names the tasks whose attempts have been waiting for long.
func taskFindings(backlogs []actors.TaskBacklog) (found findings) {
	const (
		forSlots = "If the attempts hang, repair the service that they call, or start the task with a shorter grains.Timeout. " +
			"If they are only numerous, raise --task-limit."
		forPace = "Repair the cause of the failures, which the log has. The retries speed up by themselves once they succeed."
	)
	for _, b := range backlogs {
		if b.For <= longBacklog {
			continue
		}
		name := "the task " + b.Kind + "/" + b.Task
		if b.Task == "" {
			name = "the tasks that an earlier release has queued"
		}
		if b.Paced {
			found.add(false, "QuernTasksWait", forPace, "retries of %s have been waiting for %.0f s, because many attempts have failed", name, b.For.Seconds())
		} else {
			found.add(false, "QuernTasksWait", forSlots, "attempts of %s have been waiting for slots for %.0f s, while %d run", name, b.For.Seconds(), b.Running)
		}
	}
	return found
}

// NamedBacklogs is the most grains with a backlog of messages that a node names.
const NamedBacklogs = 10

// backlogFindings names the grains at which many messages wait.
func backlogFindings(backlogs []actors.Backlog) (found findings) {
	const remedy = `"quern grain show" lists the messages. Make the grain's handler faster, or spread the messages over more keys.`
	for _, b := range backlogs {
		effect := ""
		if b.Slows {
			effect = ": its senders get OVERLOADED"
		}
		one := found.add(b.Slows, "QuernGrainBacklog", remedy, "about %d messages are waiting at %s/%s%s", b.Messages, b.Kind, b.Key, effect)
		one.Kind, one.Key = b.Kind, b.Key
	}
	return found
}

// overloadFindings reports that the node sheds calls.
func overloadFindings(o *actors.Overload) (found findings) {
	const remedy = "Reduce the load, make the handlers faster, or add processors or nodes. " +
		"If one key gets most of the calls, spread them over more keys, because a shard runs on one processor."
	if o != nil {
		found.add(true, "QuernOverloaded", remedy,
			"the node is overloaded, and sheds calls that wait too long for a processor: the handlers of %s take %v per run", o.Kind, o.Took)
	}
	return found
}

// clientsFull is the part of the memory for clients above which a node soon refuses watches.
const clientsFull = 0.7

// clientFindings reports that the memory for clients is nearly used up.
func clientFindings(used, limit int64) (found findings) {
	if limit > 0 && float64(used) > clientsFull*float64(limit) {
		found.add(true, "QuernClientMemoryFull",
			"Give the node more memory, or spread the clients over more nodes. If quern_server_watches is low, stop the clients that stall in their uploads.",
			"streams and request bodies use %d of %d MiB: new streams are refused first, and then large requests", used>>20, limit>>20)
	}
	return found
}
