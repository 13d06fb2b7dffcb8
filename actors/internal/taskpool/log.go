package taskpool

import "log/slog"

// LogTopic is a way in which an attempt can go wrong. Each has its own quota in the log, so that a frequent
// one does not hide a rare one.
type LogTopic int

// These are the topics.
const (
	Failed LogTopic = iota
	GaveUp
	Panicked
	Abandoned
	logTopics // the number of values
)

// LimitLog returns the logger for one line that an outage could cause for every attempt of the task.
func (t *Task) LimitLog(why LogTopic, log *slog.Logger) *slog.Logger { return t.logs[why].Limit(log) }
