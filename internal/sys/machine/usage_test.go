package machine

import (
	"testing"
	"time"
)

func TestUsage(t *testing.T) {
	t.Parallel()
	before, rss := CPUTime(), ResidentBytes()
	if rss < 1<<20 || rss > 1<<40 {
		t.Errorf("%d bytes are resident", rss)
	}
	// The loop runs until the process has used some CPU time, no matter how long the process has
	// to wait for a processor. If CPUTime never advances, the test times out.
	const some = 5 * time.Millisecond
	x, used := 1.0, time.Duration(0)
	for used < some {
		for range 10_000 {
			x *= 1.0000001
		}
		now := CPUTime() - before
		if now < used {
			t.Fatalf("after %v of the CPU it is %v", used, now)
		}
		used = now
	}
	if x == 0 {
		t.Error("nothing was worked")
	}
}
