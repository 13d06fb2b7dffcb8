package problem

import (
	"log/slog"
	"sync"
	"time"
)

// A Tally reports a change after tallyDelay, but at most once per tallyEvery.
const tallyDelay, tallyEvery = time.Second, time.Minute

// Tally counts diagnostics that were dropped, and logs their total as a recent problem. Its methods may be called
// concurrently.
type Tally struct {
	log       *slog.Logger
	message   string
	condition *Condition

	mu       sync.Mutex // guards the fields below
	total    int64
	reported time.Time
	due      *time.Timer // nil unless the total has changed since the last report
}

// Tally returns a Tally that logs the given message.
func (c *Condition) Tally(log *slog.Logger, message string) *Tally {
	return &Tally{log: log, message: message, condition: c}
}

// Add adds n to the total. It does not wait for the log.
func (t *Tally) Add(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.total += int64(n)
	if t.due == nil && n > 0 {
		t.due = time.AfterFunc(max(tallyDelay, tallyEvery-time.Since(t.reported)), t.Flush)
	}
}

// Flush logs the total now, if it has changed.
func (t *Tally) Flush() {
	t.mu.Lock()
	due, total := t.due, t.total
	t.due, t.reported = nil, time.Now()
	t.mu.Unlock()
	if due != nil {
		due.Stop()
		t.log.Warn(t.message, slog.Int64("total", total), t.condition.Recent()) //nolint:sloglint // each Tally has a constant message
	}
}
