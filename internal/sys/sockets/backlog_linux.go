package sockets

import (
	"context"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quern-io/quern/internal/sys/wake"
)

// handshakeTime is enough for a round trip to a proxy in another zone.
const handshakeTime = 10 * time.Millisecond

// dropSYN is a socket filter that drops the first packet of each connection.
var dropSYN = []unix.SockFilter{
	{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: 13},            // load the flags of the TCP header
	{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: 0x02, Jf: 1}, // if SYN is set,
	{Code: unix.BPF_RET | unix.BPF_K, K: 0},                           // keep nothing,
	{Code: unix.BPF_RET | unix.BPF_K, K: 1<<32 - 1},                   // and otherwise everything
}

// emptyBacklog does nothing if the listener is closed, or if a sandbox forbids filters.
func emptyBacklog(ctx context.Context, l *net.TCPListener) {
	raw, err := l.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		filter := unix.SockFprog{Len: uint16(len(dropSYN)), Filter: &dropSYN[0]}
		if unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &filter) != nil {
			return
		}
		for wake.After(handshakeTime, ctx.Done()) {
			waiting, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			if waiting == 0 && err == nil {
				return
			}
		}
	})
}
