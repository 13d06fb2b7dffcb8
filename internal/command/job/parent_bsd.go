//go:build darwin || freebsd || netbsd || openbsd || dragonfly

package job

import "syscall"

// dieWithParent returns its argument unchanged, because this system has no parent-death signal.
func dieWithParent(a *syscall.SysProcAttr) *syscall.SysProcAttr { return a }

// adopt leaves orphans to init.
func adopt() {}
