package machine

import (
	"errors"
	"slices"
	"time"
)

const (
	// exitTime is how long a killed process may keep its file locks and ports. The kernel releases
	// the locks and ports only after any running fsync has finished and the process's memory has
	// been freed.
	exitTime = 2 * time.Second
	exitPoll = 10 * time.Millisecond
)

// TakeOver calls the given function and returns the function's result. As long as the function
// fails with one of the errors listed in inUse, TakeOver retries the function for up to 2 s. The
// retries let a program start right after its predecessor was killed with SIGKILL.
func TakeOver[T any](take func() (T, error), inUse ...error) (T, error) {
	again := time.NewTicker(exitPoll)
	defer again.Stop()
	for began := time.Now(); ; <-again.C {
		taken, err := take()
		if !slices.ContainsFunc(inUse, func(e error) bool { return errors.Is(err, e) }) || time.Since(began) >= exitTime {
			return taken, err
		}
	}
}
