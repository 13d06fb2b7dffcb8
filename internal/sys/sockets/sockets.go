// Package sockets closes a listener without resetting connections, and recognizes the connections of this process.
package sockets

import (
	"context"
	"net"
)

// Listen opens a TCP listener that suits [Close].
func Listen(ctx context.Context, addr string) (net.Listener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false) // such a socket takes no filter
	return config.Listen(ctx, "tcp", addr)
}

// Close closes a listener on which another goroutine keeps accepting.
//
// The kernel resets the connections that are not yet accepted when their listener closes. Their clients may have sent
// a request, and cannot know that it is safe to repeat. So on Linux, Close first ignores new clients until the earlier
// ones are accepted, or ctx ends. An ignored client tries again after a second, and is refused.
func Close(ctx context.Context, l net.Listener) error {
	if tcp, ok := l.(*net.TCPListener); ok {
		emptyBacklog(ctx, tcp)
	}
	return l.Close()
}
