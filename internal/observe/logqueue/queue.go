// Package logqueue stands between a node and a log that may block, so that the shards and Raft's loop do not.
//
// While the log works, each caller waits for its line, so a crash loses nothing. Once a line is late, callers only
// queue their lines. A full queue drops and counts them, except for those of the audit trail. A line for
// which the log returns an error is lost, and is counted too.
package logqueue

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/wake"
)

const (
	// latePause is how long the callers still do not wait after a late line has been written.
	latePause = 10 * time.Second
	// flushPatience is how long Flush waits for ordinary lines.
	flushPatience = 2 * time.Second
	// Ordinary lines are dropped while the queue has dropBytes. Those of the audit trail make their callers wait
	// once it has blockBytes.
	dropBytes  = 1 << 20
	blockBytes = 32 << 20

	droppedMessage = "log lines were dropped, because the log is blocked"
	failedMessage  = "log lines were lost, because the log cannot be written; the audit trail may be incomplete"
)

// Queue has the lines that a log has not taken yet. Its methods may be called concurrently.
type Queue struct {
	patience time.Duration // a line that takes longer is late
	dropped  *problem.Tally
	failed   *problem.Tally
	// flushed ends the count of failed lines. Their report can fail too, and would otherwise repeat forever.
	flushed atomic.Bool

	mu       sync.Mutex // guards the fields below
	lines    []line     // the first is being written
	bytes    int
	late     bool      // a line has been late since the queue was last empty
	waitFrom time.Time // callers do not wait before this time
	audited  bool      // the lines may include one of the audit trail
}

type line struct {
	write   func() error
	bytes   int
	written chan struct{}
}

// logger returns the logger for a handler that adds its lines to q. A node reports the problems of that logger.
func (q *Queue) logger(h slog.Handler) *slog.Logger {
	log, _ := problem.Watched(slog.New(droppingHandler{h, q}))
	q.dropped = problem.DroppedLog.Tally(log, droppedMessage)
	q.failed = problem.DroppedLog.Tally(log, failedMessage)
	return log
}

// add queues a line of the given size.
func (q *Queue) add(bytes int, write func() error) {
	l := line{write: write, bytes: bytes, written: make(chan struct{})}
	q.mu.Lock()
	q.lines = append(q.lines, l)
	q.bytes += bytes
	if len(q.lines) == 1 {
		go q.drain(l)
	}
	full := q.bytes >= blockBytes
	waits := !q.late && !time.Now().Before(q.waitFrom)
	q.mu.Unlock()

	if full {
		<-l.written
	} else if waits && wake.After(q.patience, l.written) {
		q.mu.Lock()
		q.late = len(q.lines) > 0
		q.mu.Unlock()
	}
}

// drain writes the first line, and passes the next one to a new goroutine, because a program's handler may end this one.
func (q *Queue) drain(first line) {
	defer func() {
		if recover() != nil {
			q.noteFailure()
		}
		q.mu.Lock()
		defer q.mu.Unlock()
		close(first.written)
		q.lines[0] = line{}
		q.lines = q.lines[1:]
		q.bytes -= first.bytes
		if len(q.lines) > 0 {
			go q.drain(q.lines[0])
			return
		}
		if q.late {
			q.waitFrom = time.Now().Add(latePause)
		}
		q.late, q.audited = false, false
	}()
	if first.write() != nil {
		q.noteFailure()
	}
}

// noteFailure counts a line that the log has not taken.
func (q *Queue) noteFailure() {
	if !q.flushed.Load() {
		q.failed.Add(1)
	}
}

func (q *Queue) isLate() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.late
}

// drops reports whether ordinary lines must be dropped.
func (q *Queue) drops() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes >= dropBytes && (q.late || time.Now().Before(q.waitFrom))
}

// noteAudit must follow the addition of a line of the audit trail.
func (q *Queue) noteAudit() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.audited = len(q.lines) > 0
}

// Flush is for the end of a node. It waits for the queued lines for up to 2 s. If the audit trail would lose a line,
// Flush then waits until ctx ends, and returns an error. A nil Queue has no lines.
func (q *Queue) Flush(ctx context.Context) error {
	if q == nil {
		return nil
	}
	q.flushed.Store(true)
	q.dropped.Flush()
	q.failed.Flush()
	q.mu.Lock()
	if len(q.lines) == 0 {
		q.mu.Unlock()
		return nil
	}
	last := q.lines[len(q.lines)-1]
	audited := q.audited
	q.mu.Unlock()
	if !wake.After(flushPatience, last.written) || !audited {
		return nil
	}
	select {
	case <-last.written:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the log is blocked, and lacks lines of the audit trail: %w", ctx.Err())
	}
}

// droppingHandler keeps ordinary records from a handler whose queue is full.
type droppingHandler struct {
	slog.Handler

	queue *Queue
}

// Handle implements slog.Handler.
func (h droppingHandler) Handle(ctx context.Context, r slog.Record) error {
	if problem.IsAlways(ctx, r) {
		defer h.queue.noteAudit()
	} else if r.Message != droppedMessage && h.queue.drops() {
		h.queue.dropped.Add(1)
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// WithAttrs implements slog.Handler.
func (h droppingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return droppingHandler{h.Handler.WithAttrs(attrs), h.queue}
}

// WithGroup implements slog.Handler.
func (h droppingHandler) WithGroup(name string) slog.Handler {
	return droppingHandler{h.Handler.WithGroup(name), h.queue}
}
