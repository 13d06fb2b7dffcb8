package slots

import (
	"log/slog"
	"sync"
	"time"
)

// Trouble is a way in which an attempt can go wrong. Each has its own quota in the log, so that a frequent
// one does not hide a rare one.
type Trouble int

// These are the troubles.
const (
	Failed Trouble = iota
	GaveUp
	Panicked
	Abandoned
	troubles // the number of values
)

// LimitLog returns the logger for one line that an outage could cause for every attempt of the task.
func (t *Task) LimitLog(why Trouble, log *slog.Logger) *slog.Logger { return t.logs[why].limit(log) }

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
