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
	return q.logger(format(writer{out, q})), q
}

type writer struct {
	out   io.Writer
	queue *Queue
}

// Write queues one line.
func (w writer) Write(text []byte) (int, error) {
	text = slices.Clone(text)
	w.queue.add(len(text), func() {
		_, _ = w.out.Write(text) // there is no other place to report an error
	})
	return len(text), nil
}
