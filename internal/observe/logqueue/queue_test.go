package logqueue

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
)

// blockedOutput takes no line until its channel is closed.
type blockedOutput struct {
	repaired chan struct{}
	text     strings.Builder
}

func (b *blockedOutput) Write(line []byte) (int, error) {
	<-b.repaired
	return b.text.Write(line)
}

func asText(w io.Writer) slog.Handler { return slog.NewTextHandler(w, nil) }

// withEachQueue runs a test in a bubble, with ToWriter and with ToLogger.
func withEachQueue(t *testing.T, test func(*testing.T, *blockedOutput, *slog.Logger, *Queue)) {
	t.Helper()
	for name, open := range map[string]func(io.Writer) (*slog.Logger, *Queue){
		"writer": func(out io.Writer) (*slog.Logger, *Queue) { return ToWriter(out, asText) },
		"logger": func(out io.Writer) (*slog.Logger, *Queue) { return ToLogger(slog.New(asText(out))) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				out := &blockedOutput{repaired: make(chan struct{})}
				log, q := open(out)
				test(t, out, log, q)
			})
		})
	}
}

func TestBlockedLog(t *testing.T) {
	t.Parallel()
	withEachQueue(t, func(t *testing.T, out *blockedOutput, log *slog.Logger, q *Queue) {
		t.Helper()
		const lines = 3000
		began := time.Now()
		for range lines {
			log.With(slog.String("text", strings.Repeat("x", 1000))).Info("ordinary")
			log.Info("audit")
		}
		if took := time.Since(began); took > q.patience {
			t.Errorf("logging took %v", took)
		}
		time.Sleep(2 * time.Second)
		if _, problems := problem.Watched(log); !strings.Contains(fmt.Sprint(problems.Current()), droppedMessage) {
			t.Errorf("the problems are %v", problems.Current())
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := q.Flush(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the flush of a blocked audit trail returned %v", err)
		}
		close(out.repaired)
		time.Sleep(latePause)
		log.Info("last")
		text := out.text.String()
		if got := strings.Count(text, "msg=audit"); got != lines {
			t.Errorf("the audit trail has %d lines, want %d", got, lines)
		}
		if dropped := lines - strings.Count(text, "msg=ordinary"); !strings.Contains(text, fmt.Sprintf("total=%d ", dropped)) {
			t.Errorf("the log does not say that %d lines were dropped", dropped)
		}
		if !strings.HasSuffix(text, "msg=last\n") {
			t.Error("after the repair, a caller does not wait for its line")
		}
	})
}

func TestExitWithABlockedLog(t *testing.T) {
	t.Parallel()
	withEachQueue(t, func(t *testing.T, out *blockedOutput, log *slog.Logger, q *Queue) {
		t.Helper()
		defer close(out.repaired)
		log.Info("ordinary")
		began := time.Now()
		err := q.Flush(t.Context())
		if took := time.Since(began); took != flushPatience || err != nil {
			t.Errorf("the flush took %v: %v", took, err)
		}
	})
}

// TestValueThatChanges checks that nothing reads a caller's value after the call.
func TestValueThatChanges(t *testing.T) {
	t.Parallel()
	withEachQueue(t, func(t *testing.T, out *blockedOutput, log *slog.Logger, q *Queue) {
		t.Helper()
		log.Info("late")
		state := map[string]string{"k": "before"}
		log.Info("blocked", slog.Group("grain", slog.Any("state", state)))
		state["k"] = "after"
		close(out.repaired)
		synctest.Wait()
		log.Info("repaired", slog.Any("state", state))
		if err := q.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		text := out.text.String()
		accounted := strings.Contains(text, "k:before") || strings.Contains(text, "total=1 ")
		if !accounted || strings.Count(text, "k:after") != 1 {
			t.Errorf("the log is:\n%s", text)
		}
	})
}

func TestValueWithoutReferencesIsQueued(t *testing.T) {
	t.Parallel()
	type status string
	type order struct {
		ID     [2]byte
		Status status
		At     time.Time
	}
	withEachQueue(t, func(t *testing.T, out *blockedOutput, log *slog.Logger, _ *Queue) {
		t.Helper()
		log.Info("first", slog.Any("status", status("paid")))
		log.Info("second", slog.Any("order", order{Status: "paid", At: time.Now()}))
		close(out.repaired)
		synctest.Wait()
		if text := out.text.String(); strings.Count(text, "paid") != 2 {
			t.Errorf("the log is:\n%s", text)
		}
	})
}

// fullDisk takes only as many bytes as it has room for.
type fullDisk struct {
	room atomic.Int64
	text strings.Builder
}

func (d *fullDisk) Write(line []byte) (int, error) {
	n, _ := d.text.Write(line[:min(len(line), int(d.room.Load()))])
	d.room.Add(-int64(n))
	if n < len(line) {
		return n, io.ErrShortWrite
	}
	return n, nil
}

func TestFailedLinesAreReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, value := range []any{1, []int{1}} { // the second cannot be queued for a logger
			toWriter, first := ToWriter(new(fullDisk), asText)
			toLogger, second := ToLogger(slog.New(asText(new(fullDisk))))
			for q, log := range map[*Queue]*slog.Logger{first: toWriter, second: toLogger} {
				log.Info("audit", slog.Any("value", value))
				time.Sleep(time.Hour)
				if _, problems := problem.Watched(log); !strings.Contains(fmt.Sprint(problems.Current()), failedMessage) {
					t.Errorf("the problems are %v", problems.Current())
				}
				if err := q.Flush(t.Context()); err != nil {
					t.Error(err)
				}
			}
		}
	})
}

func TestATornLineLeavesTheNextOneWhole(t *testing.T) {
	t.Parallel()
	disk := new(fullDisk)
	w := &writer{out: disk}
	for _, room := range []int64{2, 0, 100, 100} {
		disk.room.Store(room)
		_ = w.writeLine([]byte("line\n"))
	}
	if got := disk.text.String(); got != "li\nline\nline\n" {
		t.Errorf("got %q", got)
	}
}
