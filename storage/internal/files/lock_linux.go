package files

import (
	"os"

	"golang.org/x/sys/unix"
)

// On Linux, flock would not exclude the POSIX locks of release 0.6.0 and its predecessors.

func lock(f *os.File) error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
}

func unlock(f *os.File) error {
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK})
}
