//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package job

import (
	"os"

	"golang.org/x/sys/unix"
)

// terminalFD is the file descriptor that is checked for a terminal: standard input.
const terminalFD = 0

// inForeground reports whether standard input is a terminal and this process is in that terminal's
// foreground group.
func inForeground() bool {
	group, err := unix.IoctlGetInt(terminalFD, unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}

// inPipe reports whether standard input or output is a pipe. The process at the other end of the
// pipe is in the same group as this process, and may need the terminal itself, as a pager does.
func inPipe() bool {
	for _, f := range []*os.File{os.Stdin, os.Stdout} {
		if info, err := f.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
			return true
		}
	}
	return false
}

// takeTerminal moves the group of this process to the foreground. The process must be ignoring
// SIGTTOU.
func takeTerminal() { giveTerminal(unix.Getpgrp()) }

// giveTerminal moves a process group to the foreground. Errors are ignored, because they mean that
// the terminal is gone.
func giveTerminal(group int) {
	_ = unix.IoctlSetPointerInt(terminalFD, unix.TIOCSPGRP, group)
}

func getsid() (int, error) { return unix.Getsid(0) }
