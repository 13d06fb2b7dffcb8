package logqueue

import (
	"io"
	"log/slog"
	"slices"
	"time"
)

const writerPatience = 50 * time.Millisecond

// ToWriter returns a logger that formats each record at once, and queues the text for out.
func ToWriter(out io.Writer, format func(io.Writer) slog.Handler) (*slog.Logger, *Queue) {
	q := &Queue{patience: writerPatience}
	return q.logger(format(&writer{out: out, queue: q})), q
}

type writer struct {
	out   io.Writer
	queue *Queue
	// torn is set if the output ends within a line. The queue writes one line at a time, so it needs no lock.
	torn bool
}

// Write queues one line.
func (w *writer) Write(text []byte) (int, error) {
	text = slices.Clone(text)
	w.queue.add(len(text), func() error { return w.writeLine(text) })
	return len(text), nil
}

// writeLine first ends a line that a full disk has cut off, so that the next one can be parsed.
func (w *writer) writeLine(text []byte) error {
	if w.torn {
		text = slices.Insert(text, 0, '\n')
	}
	n, err := w.out.Write(text)
	if n > 0 {
		w.torn = text[n-1] != '\n'
	}
	return err
}
