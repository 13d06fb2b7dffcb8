package routing

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// boundSilence makes the kernel close a connection if sent data stays unacknowledged for
// peerWrite. Without this limit, the kernel retransmits at growing intervals, and a node that has
// come back is noticed late.
func boundSilence(_, _ string, c syscall.RawConn) error {
	var set error
	err := c.Control(func(fd uintptr) {
		set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(peerWrite.Milliseconds()))
	})
	return errors.Join(err, set)
}
