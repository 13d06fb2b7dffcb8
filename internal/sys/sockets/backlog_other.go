//go:build !linux

package sockets

import (
	"context"
	"net"
)

// emptyBacklog needs the socket filters of Linux.
func emptyBacklog(context.Context, *net.TCPListener) {}
