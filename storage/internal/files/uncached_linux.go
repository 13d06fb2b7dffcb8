package files

import "golang.org/x/sys/unix"

// evict asks the kernel to drop the clean pages of a part of a file.
func evict(fd uintptr, offset, length int64) {
	_ = unix.Fadvise(int(fd), offset, length, unix.FADV_DONTNEED) // a refusal leaves the cached copy to be checked
}
