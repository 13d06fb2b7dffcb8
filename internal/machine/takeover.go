package machine

import (
	"errors"
	"slices"
	"time"
)

const (
	// exitTime is how long a process that was killed may keep its locks and ports: the kernel frees
	// its memory first, and a sync that has begun ends before that.
	exitTime = 2 * time.Second
	exitPoll = 10 * time.Millisecond
)

// TakeOver returns what take returns. While that is one of the errors inUse it calls take again,
// for up to 2 s, so that a program can start right after kill -9 of its predecessor.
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
