package serving

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// bracketIPv6 adds the brackets to an address of the form IPV6:PORT, which may be preceded by a
// URL scheme. Any other address is returned unchanged. Adding the brackets lets a template such as
// $(POD_IP):7411 work for both IPv4 and IPv6. The port is required, so the port is always the part
// after the last colon.
func bracketIPv6(addr string) string {
	if scheme, rest, ok := strings.Cut(addr, "://"); ok {
		return scheme + "://" + bracketIPv6(rest)
	}
	host, port, ok := strings.CutLast(addr, ":")
	if !ok {
		return addr
	}
	if _, err := netip.ParseAddr(host); err != nil {
		return addr
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return addr
	}
	return net.JoinHostPort(host, port)
}
