package machine

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// defaultSlack is the timer slack of a process that nobody has given another.
	defaultSlack = 50 * time.Microsecond
	timerSlack   = time.Millisecond
)

// RelaxTimers lets the kernel end the sleeps of this process up to a millisecond late. Otherwise Go's monitor
// thread wakes every 70 µs while a goroutine waits for the disk, which costs more than a small commit.
//
// RelaxTimers does nothing if the process was started with a slack of its own, or if the program uses cgo,
// with which Go cannot change all threads.
func RelaxTimers() {
	slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err == nil && time.Duration(slack) == defaultSlack {
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
	}
}
