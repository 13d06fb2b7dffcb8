package consul

import (
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
)

func TestMissingTokenFileStaysReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log, problems := problem.Watched(slog.New(slog.DiscardHandler))
		from := &tokens{path: filepath.Join(t.TempDir(), "token"), log: log}
		for minute := range 200 {
			from.read()
			time.Sleep(time.Minute)
			if len(problems.Current()) != 1 {
				t.Fatalf("after %d minutes, the problems are %v", minute, problems.Current())
			}
		}
	})
}
