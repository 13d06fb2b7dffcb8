package grains_test

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// TestOutageDoesNotFloodTheLog lets the messages of many grains go wrong in the same way.
func TestOutageDoesNotFloodTheLog(t *testing.T) {
	t.Parallel()
	for line, handler := range map[string]func(*grains.Turn) error{
		"message failed":  fails,
		"needs attention": func(*grains.Turn) error { return failure.Refusal("CLOSED") },
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := &stepper{steps: steps{"send": sends("work"), "work": handler}}
				var log mailLog
				r := newRigWith(t, actors.Config{Store: newStore(), Logger: log.logger()}, s.kind())
				for i := range 30 {
					r.run(strconv.Itoa(i), "send")
				}
				bubble.Pass(11 * time.Second)
				r.run("last", "send")
				bubble.Pass(time.Millisecond)
				if n := strings.Count(log.String(), line); n > 11 || n < 10 {
					t.Errorf("the log has %d such lines, want 10 at once and then one in 10 s", n)
				}
				if !strings.Contains(log.String(), "omitted=20") {
					t.Errorf("the log does not say how many lines it lacks:\n%s", &log)
				}
			})
		})
	}
}
