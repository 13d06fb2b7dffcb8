package serving

import (
	"fmt"
	"log/slog"
	"strings"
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

func TestBlockedLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lines = 3000
		out := &blockedOutput{repaired: make(chan struct{})}
		log, flush := queuedLogger(out, new(Command).logHandler)
		began := time.Now()
		for range lines {
			log.With(slog.String("text", strings.Repeat("x", 1000))).Info("ordinary")
			log.Info("audit")
		}
		if took := time.Since(began); took > linePatience {
			t.Errorf("logging took %v", took)
		}
		time.Sleep(time.Minute)
		if _, problems := problem.Watched(log); !strings.Contains(fmt.Sprint(problems.Current()), droppedMessage) {
			t.Errorf("the problems are %v", problems.Current())
		}

		began = time.Now()
		time.AfterFunc(time.Minute, func() { close(out.repaired) })
		flush()
		if took := time.Since(began); took < time.Minute {
			t.Errorf("the audit trail was given up after %v", took)
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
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
	synctest.Test(t, func(t *testing.T) {
		out := &blockedOutput{repaired: make(chan struct{})}
		defer close(out.repaired)
		log, flush := queuedLogger(out, new(Command).logHandler)
		log.Info("ordinary")
		began := time.Now()
		flush()
		if took := time.Since(began); took != flushTimeout {
			t.Errorf("the flush took %v", took)
		}
	})
}
