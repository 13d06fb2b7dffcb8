package machine

import (
	"net/netip"
	"strings"
)

// LocalHost reports whether the given host, without a port, always refers to this machine. The
// result is true for loopback addresses, and for localhost and its subdomains, which are never
// sent to a name server.
func LocalHost(host string) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.Unmap().IsLoopback()
	}
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	return host == "localhost" || strings.HasSuffix(host, ".localhost")
}
