package nodeproc

import "syscall"

// EndWithParent returns attributes that make Linux kill a process when the thread that started the
// process exits.
func EndWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
