package files_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

func TestUnknownSpaceIsLogged(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	space := files.NewSpace(vfs.NewMem(), "data", 0, slog.New(slog.NewTextHandler(&log, nil)))
	for range 2 {
		if err := space.Check(1<<30, 1); err != nil {
			t.Fatal(err)
		}
	}
	if strings.Count(log.String(), "cannot measure the free disk space") != 1 {
		t.Errorf("want one warning, got %q", log.String())
	}
}
