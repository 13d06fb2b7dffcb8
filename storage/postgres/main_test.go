package postgres_test

import (
	"errors"
	"flag"
	"os"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestMain keeps the servers' files in memory if possible, because the tests start about a hundred servers
// and never cut the power. Measurements use the disk.
func TestMain(m *testing.M) {
	flag.Parse()
	measuring := tier.Long || flag.Lookup("test.bench").Value.String() != ""
	if dir := memoryDir(); dir != "" && !measuring && os.Getenv("TMPDIR") == "" {
		_ = os.Setenv("TMPDIR", dir) // the name and the value are valid
	}
	goleak.VerifyTestMain(m)
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// wantError checks the kind of an error and its text.
func wantError(t *testing.T, err, kind error, says string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), says) {
		t.Errorf("got %v, want %q with %q", err, kind, says)
	}
}
