package postgres_test

import (
	"errors"
	"flag"
	"fmt"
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
	goleak.VerifyTestMain(suite{m})
}

// afterAll holds the functions that release what the tests share.
var afterAll []func() error

// A suite runs the tests, and then the functions in afterAll.
type suite struct{ *testing.M }

func (s suite) Run() int {
	code := s.M.Run()
	for _, release := range afterAll {
		if err := release(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	return code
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
