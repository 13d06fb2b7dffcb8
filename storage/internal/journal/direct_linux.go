package journal

import "golang.org/x/sys/unix"

// bypassCache sets or clears O_DIRECT. It returns EINVAL if the file system does not support the flag.
func bypassCache(fd uintptr, bypass bool) error {
	flags, err := unix.FcntlInt(fd, unix.F_GETFL, 0)
	if err != nil {
		return err
	}
	flags &^= unix.O_DIRECT
	if bypass {
		flags |= unix.O_DIRECT
	}
	_, err = unix.FcntlInt(fd, unix.F_SETFL, flags)
	return err
}
