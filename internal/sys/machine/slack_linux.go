package machine

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// defaultSlack is the timer slack of a process that nobody has given another.
const defaultSlack = 50 * time.Microsecond

// RelaxTimers lets the kernel end the sleeps of this process late, by up to the given time.
//
// RelaxTimers does nothing if the process was started with a slack of its own, or if the program uses cgo,
// with which Go cannot change all threads.
func RelaxTimers(by time.Duration) {
	slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err == nil && time.Duration(slack) == defaultSlack {
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(by), 0)
	}
}
