package bench

import (
	"strings"
	"testing"
	"time"
)

// wantNote checks that a note contains a text, or that there are no notes if the text is empty.
func wantNote(t *testing.T, r *Result, want string) {
	t.Helper()
	if got := strings.Join(r.Notes, "\n"); !strings.Contains(got, want) || (want == "" && got != "") {
		t.Errorf("got the notes %q, want %q", got, want)
	}
}

func TestTooFewWorkersAreNamed(t *testing.T) {
	for workers, want := range map[int]string{64: "200 ms on average, so this rate needs a --concurrency above 100", 101: ""} {
		cfg := Config{Workload: "counter-add", Keys: 1, Rate: 500, Concurrency: workers, Duration: 3 * time.Second}
		wantNote(t, runInSynctest(t, newFake(), 200*time.Millisecond, cfg), want)
	}
}

func TestCPUTimesPointToTheGenerator(t *testing.T) {
	for _, c := range []struct {
		rate, own, target float64
		want              string
	}{
		{0, 1.9, 1, "GOMAXPROCS=2"},
		{0, 0.1, 0.1, "--concurrency"},
		{0, 1, 1, ""},
		{1000, 1.9, 0.1, ""},
	} {
		r := &Result{DurationS: 1, Rate: c.rate, CPUSeconds: c.own, TargetCPUSeconds: c.target, TargetNodes: []string{"a"}}
		r.noteProcessors(2)
		wantNote(t, r, c.want)
	}
}
