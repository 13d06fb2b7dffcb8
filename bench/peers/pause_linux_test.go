//go:build long

package peers

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

type timerFile struct {
	*os.File

	fd int
}

var timerFiles sync.Pool

// pause waits on a timer of the kernel, because an idle Go process rounds its own timers up to a millisecond.
func pause(d time.Duration) error {
	if d <= 0 {
		return nil
	}
	timer, ok := timerFiles.Get().(*timerFile)
	if !ok {
		fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
		if err != nil {
			return err
		}
		timer = &timerFile{os.NewFile(uintptr(fd), "timer"), fd}
	}
	defer timerFiles.Put(timer)
	if err := unix.TimerfdSettime(timer.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}, nil); err != nil {
		return err
	}
	var expirations [8]byte
	_, err := timer.Read(expirations[:])
	return err
}
