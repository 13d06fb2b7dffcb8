//go:build unix

package sockets

import (
	"net/netip"
	"os"
	"strconv"
	"syscall"
)

// Own reports whether the remote address of a connection, as IP:PORT, is that of a socket of this process. It examines
// every open file.
func Own(remote string) bool {
	want, err := netip.ParseAddrPort(remote)
	if err != nil {
		return false
	}
	want = netip.AddrPortFrom(want.Addr().WithZone(""), want.Port())
	files, _ := os.ReadDir("/dev/fd") // after an error, it returns the files that it has read
	for _, file := range files {
		if fd, err := strconv.Atoi(file.Name()); err == nil && localAddr(fd) == want {
			return true
		}
	}
	return false
}

// localAddr returns the zero value unless the file is an IP socket.
func localAddr(fd int) netip.AddrPort {
	name, _ := syscall.Getsockname(fd)
	switch name := name.(type) {
	case *syscall.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(name.Addr), uint16(name.Port))
	case *syscall.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(name.Addr).Unmap(), uint16(name.Port))
	default:
		return netip.AddrPort{}
	}
}
