//go:build unix && !go1.28

package crashoutput

import (
	"os"
	"syscall"
	_ "unsafe" // for go:linkname
)

// Go has no API that returns the crash output, and a later release may refuse to link this function. Raise the
// version in the build constraints once the test of this package passes with that release.
//
//go:linkname swapDescriptor runtime.setCrashFD
func swapDescriptor(fd uintptr) uintptr

const none = ^uintptr(0)

// descriptor returns the descriptor of the crash output, or none.
func descriptor() uintptr {
	fd := swapDescriptor(none)
	if newer := swapDescriptor(fd); newer != none { // the program has just set it
		swapDescriptor(newer)
		return newer
	}
	return fd
}

// isOtherThan reports whether the process has a crash output that is not f, which may be nil.
func isOtherThan(f *os.File) bool {
	fd := descriptor()
	if fd == none {
		return false
	}
	var current, own syscall.Stat_t
	if f == nil || syscall.Fstat(int(fd), &current) != nil || syscall.Fstat(int(f.Fd()), &own) != nil {
		return true
	}
	return current.Dev != own.Dev || current.Ino != own.Ino
}
