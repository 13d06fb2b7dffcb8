package linger_test

import (
	"testing"

	"github.com/quern-io/quern/internal/sys/linger"
)

// waitsAmong returns how many commits wait, if the senders return in time for those that the function selects.
func waitsAmong(b *linger.Backoff, commits int, returns func(wait int) bool) (waits int) {
	for range commits {
		if !b.Allow() {
			continue
		}
		waits++
		if returns(waits) {
			b.Returned()
		} else {
			b.TimedOut()
		}
	}
	return waits
}

func TestBackoff(t *testing.T) {
	t.Parallel()
	var b linger.Backoff
	if waits := waitsAmong(&b, 1000, func(wait int) bool { return wait%10 != 0 }); waits != 1000 {
		t.Errorf("with rare timeouts, only %d of 1000 commits wait", waits)
	}
	if waits := waitsAmong(&b, 10_000, func(int) bool { return false }); waits > 25 {
		t.Errorf("%d of 10000 commits wait for senders that never return", waits)
	}
	if waits := waitsAmong(&b, 2000, func(int) bool { return true }); waits < 975 {
		t.Errorf("only %d of 2000 commits wait once the senders return again", waits)
	}
}
