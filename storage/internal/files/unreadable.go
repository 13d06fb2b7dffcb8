package files

import (
	"errors"
	"fmt"
	"runtime"
	"syscall"
)

// errUnclean is EUCLEAN, which only Linux has.
const errUnclean = syscall.Errno(117)

// Unreadable makes the error of an operation that only reads match ErrCorrupt, if it means that the data is
// damaged. A drive reports a bad sector as EIO, and file systems have further errors for their own checksums and
// structures. Unreadable returns any other error as it is, such as a lack of permission or of file descriptors.
func Unreadable(err error) error {
	errno, ok := errors.AsType[syscall.Errno](err)
	if !ok || errors.Is(err, ErrCorrupt) {
		return err
	}
	if errno == syscall.EIO || errno == syscall.EBADMSG || (errno == errUnclean && runtime.GOOS == "linux") {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return err
}
