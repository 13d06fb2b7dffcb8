package host

import (
	"log/slog"
	"sync"
	"time"
)

// A LogQuota allows logBurst lines at once, and then one line per logEvery.
const (
	logBurst = 10
	logEvery = 10 * time.Second
)

// LogQuota limits how often a line is logged. Its methods may be called concurrently.
type LogQuota struct {
	mu      sync.Mutex
	full    time.Time // when a whole burst is allowed again
	omitted int       // the lines since the last one that was allowed
}

// Limit returns the logger for one line, which discards the line if the quota is used up. The next line
// that is allowed has the number of discarded ones.
func (q *LogQuota) Limit(log *slog.Logger) *slog.Logger {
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

// LogTopic names the lines that share a quota, so that frequent lines do not hide rare ones. It must not have a
// grain's key, because a LogQuotas keeps all its topics.
type LogTopic struct{ Event, Kind, Method string }

// LogQuotas has a quota for each topic. The zero value is ready for use. Its methods may be called concurrently.
type LogQuotas struct{ quotas sync.Map }

// Limit is like [LogQuota.Limit] for the quota of a topic.
func (s *LogQuotas) Limit(topic LogTopic, log *slog.Logger) *slog.Logger {
	found, _ := s.quotas.LoadOrStore(topic, new(LogQuota))
	quota, _ := found.(*LogQuota)
	return quota.Limit(log)
}
