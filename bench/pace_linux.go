package bench

import (
	"syscall"
	"time"
)

// sleep returns after about d, or earlier if a signal arrives.
func sleep(d time.Duration) {
	t := syscall.NsecToTimespec(int64(d))
	_ = syscall.Nanosleep(&t, nil) // an early return is harmless, because the caller checks the clock
}
