package main

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The stopped clocks advance by one nanosecond for each reading.
var (
	stoppedSeconds     [2]int64 // indexed by CLOCK_REALTIME and CLOCK_MONOTONIC
	stoppedNanoseconds atomic.Int64
)

// replaceClock makes the Go runtime read the stopped clocks instead of the kernel's.
func replaceClock()

// stopClock stops the time of this process at the next full second. No timer fires afterwards.
func stopClock() error {
	for clock := range stoppedSeconds {
		var now unix.Timespec
		if err := unix.ClockGettime(int32(clock), &now); err != nil {
			return fmt.Errorf("read the clock: %w", err)
		}
		stoppedSeconds[clock] = now.Sec + 1
	}
	replaceClock()
	if time.Now().Unix() != stoppedSeconds[unix.CLOCK_REALTIME] || stoppedNanoseconds.Load() == 0 {
		return errors.New("cannot stop the clock of this version of Go")
	}
	return nil
}
