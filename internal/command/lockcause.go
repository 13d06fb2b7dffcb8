package command

import (
	"errors"

	"github.com/quern-io/quern/failure"
)

// cause is a reason why "lock run" either did not start its program or had to terminate the
// program. A cause holds the exit code for --exit-codes and the prefix of the last line on stderr.
type cause struct {
	code   int
	prefix string
}

var (
	notServed = cause{122, "no node could serve the request"}
	lockLost  = cause{123, "the lock was lost"}
	notInTime = cause{124, "the lock was not acquired in time"} // the same code as timeout(1)
	refused   = cause{exitNotLocked, "the lock was refused"}
)

// causeOf classifies the error of a failed acquisition. It returns notInTime only if another owner
// holds the lock, because a script that sees this exit code may assume that the other owner is
// doing the work.
func causeOf(err error) cause {
	f, _ := errors.AsType[*failure.Error](err)
	switch {
	case errors.Is(err, failure.ConditionFailed):
		return notInTime
	case f == nil, f.Retryable(), f.Outcome() == failure.Unknown:
		return notServed
	default:
		return refused
	}
}

// failed returns the error that "lock run" exits with, given the cause c.
func (k *lockRunCommand) failed(c cause, err error) error {
	code := exitNotLocked
	if k.ExitCodes {
		code = c.code
	}
	return &exitError{code, errors.New(c.prefix + ": " + oneLine(err.Error()))}
}
