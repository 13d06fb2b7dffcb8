package health

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

// TestRecentLog checks that the log keeps its most recent lines, hides passwords, and stays within
// its size limit.
func TestRecentLog(t *testing.T) {
	t.Parallel()
	var l RecentLog
	log := l.Remember(slog.New(slog.DiscardHandler))
	const lines = 10_000
	for i := range lines {
		log.Info("line", slog.Int("number", i), slog.String("store", "postgres://quern:secret@db/quern"))
	}
	text := l.String()
	if len(text) > keptLog || len(text) < keptLog/2-200 || !strings.HasPrefix(text, "time=") {
		t.Errorf("%d bytes are kept, beginning with %.20q", len(text), text)
	}
	if last := text[strings.LastIndex(text, "number="):]; !strings.HasPrefix(last, fmt.Sprintf("number=%d ", lines-1)) || strings.Contains(text, "secret") {
		t.Errorf("the end is %s", last)
	}
}
