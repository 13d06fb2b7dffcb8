package serving

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/wake"
)

const (
	// A caller waits for its line for up to linePatience, so that a crash loses no line of a log that works. After a
	// line that took longer, nobody waits for latePause.
	linePatience = 50 * time.Millisecond
	latePause    = 10 * time.Second
	// Ordinary lines are dropped while the queue has dropBytes. Those of the audit trail are never dropped, and
	// make their callers wait once it has blockBytes.
	dropBytes  = 1 << 20
	blockBytes = 32 << 20

	droppedMessage = "log lines were dropped, because the log is blocked"
)

// logQueue stands between a logger and an output that may block, so that the shards and Raft's loop do not.
type logQueue struct {
	out io.Writer
	log *slog.Logger // writes to this queue

	mu sync.Mutex // guards the fields below
	// A goroutine runs drain while there are lines. The first is the one that it is writing.
	lines     []queuedLine
	bytes     int
	waitFrom  time.Time // callers do not wait before this time
	audited   bool      // the lines may include one of the audit trail
	dropped   uint64
	reporting *time.Timer // nil unless a report of dropped lines is due
}

type queuedLine struct {
	text    []byte
	written chan struct{}
}

// queuedLogger returns a logger whose problems a node reports. The function flush must be called before the process exits.
func queuedLogger(out io.Writer, format func(io.Writer) slog.Handler) (_ *slog.Logger, flush func()) {
	q := &logQueue{out: out}
	q.log, _ = problem.Watched(slog.New(droppingHandler{format(q), q}))
	return q.log, q.flush
}

// Write adds one line.
func (q *logQueue) Write(text []byte) (int, error) {
	line := queuedLine{text: slices.Clone(text), written: make(chan struct{})}
	q.mu.Lock()
	q.lines = append(q.lines, line)
	q.bytes += len(text)
	if len(q.lines) == 1 {
		go q.drain()
	}
	full := q.bytes >= blockBytes
	waits := len(q.lines) == 1 && !time.Now().Before(q.waitFrom)
	q.mu.Unlock()

	if full {
		<-line.written
	} else if waits && wake.After(linePatience, line.written) {
		q.mu.Lock()
		q.waitFrom = time.Now().Add(latePause)
		q.mu.Unlock()
	}
	return len(text), nil
}

func (q *logQueue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) > 0 {
		line := q.lines[0]
		q.mu.Unlock()
		_, _ = q.out.Write(line.text) // there is no other place to report an error
		q.mu.Lock()
		q.lines[0] = queuedLine{}
		q.lines = q.lines[1:]
		q.bytes -= len(line.text)
		close(line.written)
	}
	q.audited = false
}

// noteAudit must follow the Write of a line of the audit trail.
func (q *logQueue) noteAudit() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.audited = len(q.lines) > 0
}

// drops reports whether an ordinary line must be dropped. If so, a report follows, which reaches "quern top"
// at once, and is repeated until it reaches the log too.
func (q *logQueue) drops(message string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.bytes < dropBytes {
		return false
	}
	if message != droppedMessage {
		q.dropped++
	}
	if q.reporting == nil {
		q.reporting = time.AfterFunc(time.Second, q.report)
	}
	return true
}

func (q *logQueue) report() {
	q.mu.Lock()
	dropped := q.dropped
	q.reporting = nil
	q.mu.Unlock()
	q.log.Warn(droppedMessage, slog.Uint64("total", dropped), problem.DroppedLog.Recent())
}

// flush waits for the queued lines. It gives up after flushTimeout, unless the audit trail would lose a line.
func (q *logQueue) flush() {
	q.mu.Lock()
	if len(q.lines) == 0 {
		q.mu.Unlock()
		return
	}
	last := q.lines[len(q.lines)-1]
	audited := q.audited
	q.mu.Unlock()
	if wake.After(flushTimeout, last.written) && audited {
		<-last.written
	}
}

// droppingHandler keeps ordinary records from a handler whose queue is full.
type droppingHandler struct {
	slog.Handler

	queue *logQueue
}

// Handle implements slog.Handler.
func (h droppingHandler) Handle(ctx context.Context, r slog.Record) error {
	if problem.IsAlways(ctx, r) {
		defer h.queue.noteAudit()
	} else if h.queue.drops(r.Message) {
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
