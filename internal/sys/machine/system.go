package machine

import (
	"fmt"
	"runtime"
)

// Advise adds advice to the error of a start if the operating system is its likely cause. Windows does not let the
// stores rename open files, but a node without a data directory may work there, so nothing refuses it beforehand.
func Advise(err error) error { return advise(err, runtime.GOOS) }

func advise(err error, system string) error {
	if system == "windows" {
		return fmt.Errorf("%w; Windows is not supported: use WSL 2", err)
	}
	return err
}
