package clock

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SinceBoot returns CLOCK_BOOTTIME, the time since the machine started. It makes a system call.
func SinceBoot() time.Duration {
	var ts unix.Timespec
	// The call never blocks, so the scheduler need not know about it. It fails only on kernels older
	// than 2.6.39.
	unix.RawSyscallNoError(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0) //nolint:gosec // the kernel writes only to ts
	return time.Duration(ts.Nano())
}
