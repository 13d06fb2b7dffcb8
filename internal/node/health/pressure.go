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
