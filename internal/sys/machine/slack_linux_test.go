package machine

import (
	"runtime"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// slackElsewhere returns the timer slack of a thread other than the caller's, which must be locked to its thread.
func slackElsewhere(t *testing.T) time.Duration {
	t.Helper()
	found := make(chan int)
	go func() {
		slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		if err != nil {
			t.Error(err)
		}
		found <- slack
	}()
	return time.Duration(<-found)
}

func TestRelaxTimers(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	inherited := slackElsewhere(t)
	setAll := func(slack time.Duration) (possible bool) {
		_, _, errno := syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(slack), 0)
		return errno == 0
	}
	defer setAll(inherited)
	for before, want := range map[time.Duration]time.Duration{defaultSlack: time.Millisecond, time.Microsecond: time.Microsecond} {
		if !setAll(before) { // the test uses cgo
			want = inherited
		}
		RelaxTimers(time.Millisecond)
		if got := slackElsewhere(t); got != want {
			t.Errorf("a slack of %v became %v, want %v", before, got, want)
		}
	}
}
