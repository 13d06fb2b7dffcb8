package machine

import (
	"errors"
	"slices"
	"time"
)

const (
	// exitTime is how long a killed process may keep its file locks and ports. The kernel releases
	// them only after it has finished any running sync and freed the process's memory.
	exitTime = 2 * time.Second
	exitPoll = 10 * time.Millisecond
)

// TakeOver calls the given function and returns its result. As long as the function fails with one
// of the inUse errors, TakeOver retries it for up to 2 s. This lets a program start right after
// its predecessor was killed with SIGKILL.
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
