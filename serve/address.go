package serve

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// bracketIPv6 adds the brackets to an address of the form IPV6:PORT, which may follow a scheme,
// and returns any other address unchanged. A template such as $(POD_IP):7411 cannot add them for
// one address family only. The port is required, so the last colon separates it.
func bracketIPv6(addr string) string {
	if scheme, rest, ok := strings.Cut(addr, "://"); ok {
		return scheme + "://" + bracketIPv6(rest)
	}
	colon := strings.LastIndexByte(addr, ':')
	if colon < 0 {
		return addr
	}
	host, port := addr[:colon], addr[colon+1:]
	if _, err := netip.ParseAddr(host); err != nil {
		return addr
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return addr
	}
	return net.JoinHostPort(host, port)
}
