// Package freeport finds unused loopback ports for servers that cannot listen on port 0.
//
// The ports lie below the range that the system assigns to outgoing connections, so a server that
// restarts finds its port free again. The ports are not reserved, so another process can still
// take a port before the caller uses it.
package freeport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"testing"
)

const (
	host = "127.0.0.1"
	// lowest is the lowest port to choose. Well-known services use lower ports.
	lowest = 10_000
	// maxFailures is the number of ports that may turn out to be in use before Ports gives up.
	maxFailures = 100
)

// Ports returns n different port numbers that were free for both TCP and UDP at the time of the
// call.
func Ports(n int) ([]string, error) {
	var ports []string
	limit := firstEphemeral()
	for failures := 0; len(ports) < n; {
		port := strconv.Itoa(lowest + rand.N(limit-lowest))
		release, err := hold(port)
		if err != nil {
			failures++
			if failures == maxFailures {
				return nil, fmt.Errorf("freeport: no free port after %d attempts: %w", failures, err)
			}
			continue
		}
		defer release() // hold each port until the end, so that no port is chosen twice
		ports = append(ports, port)
	}
	return ports, nil
}

// Addrs is like [Ports], but returns addresses of the form 127.0.0.1:PORT.
func Addrs(n int) ([]string, error) {
	ports, err := Ports(n)
	if err != nil {
		return nil, err
	}
	addrs := make([]string, n)
	for i, port := range ports {
		addrs[i] = address(port)
	}
	return addrs, nil
}

// Addr returns one free address, or fails the test if it finds none.
func Addr(tb testing.TB) string {
	tb.Helper()
	addrs, err := Addrs(1)
	if err != nil {
		tb.Fatal(err)
	}
	return addrs[0]
}

func address(port string) string { return net.JoinHostPort(host, port) }

// hold binds the given port for TCP and UDP until the returned function is called.
func hold(port string) (release func(), err error) {
	tcp, err := net.Listen("tcp", address(port))
	if err != nil {
		return nil, err
	}
	udp, err := net.ListenPacket("udp", address(port))
	if err != nil {
		_ = tcp.Close()
		return nil, err
	}
	return func() { _, _ = tcp.Close(), udp.Close() }, nil
}

// firstEphemeral returns the first port that the system assigns to outgoing connections. The
// result is Linux's default if the setting is unknown or leaves too few ports to choose from.
func firstEphemeral() int {
	var first int
	text, _ := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range") // only Linux has the file
	if _, err := fmt.Sscan(string(text), &first); err != nil || first < lowest+1000 {
		return 32768
	}
	return first
}
