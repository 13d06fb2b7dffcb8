//go:build darwin || freebsd || netbsd || openbsd || dragonfly

package job

import "syscall"

// guarded returns its argument unchanged, because this system has no parent-death signal.
func guarded(a *syscall.SysProcAttr) *syscall.SysProcAttr { return a }

// adopt leaves orphans to init.
func adopt() {}
