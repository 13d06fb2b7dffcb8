package quern

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// TrustProxies tells the clients behind a proxy apart, so that each anonymous caller has its own limits. A proxy is an IP
// address, or a network such as 10.0.0.0/8, and must append the address of its client to the header X-Forwarded-For.
// A peer on a Unix socket counts as a proxy if 127.0.0.1 or ::1 does.
//
// In a request from a proxy, the site sees the last address in that header that is not a proxy's as the RemoteAddr,
// with the port of the connection. TrustProxies fails if a proxy is invalid.
func TrustProxies(site http.Handler, proxies ...string) (http.Handler, error) {
	var trusted proxyNetworks
	for _, proxy := range proxies {
		network, err := parseNetwork(proxy)
		if err != nil {
			return nil, fmt.Errorf("quern: invalid proxy %q: must be an IP address, or a network such as 10.0.0.0/8", proxy)
		}
		trusted = append(trusted, network)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if peer, ok := trusted.peerOf(r); ok {
			client := trusted.clientOf(peer.Addr(), strings.Join(r.Header.Values("X-Forwarded-For"), ","))
			r = r.WithContext(r.Context()) // a handler must not change its request
			r.RemoteAddr = netip.AddrPortFrom(client, peer.Port()).String()
		}
		site.ServeHTTP(w, r)
	}), nil
}

// parseNetwork parses an address or a network. It converts IPv4-mapped ones to IPv4.
func parseNetwork(text string) (netip.Prefix, error) {
	if ip, err := netip.ParseAddr(text); err == nil {
		ip = ip.Unmap()
		return ip.Prefix(ip.BitLen())
	}
	network, err := netip.ParsePrefix(text)
	if err != nil || !network.Addr().Is4In6() {
		return network, err
	}
	const mappingBits = 96
	return network.Addr().Unmap().Prefix(network.Bits() - mappingBits)
}

type proxyNetworks []netip.Prefix

func (p proxyNetworks) contain(ip netip.Addr) bool {
	ip = ip.Unmap().WithZone("")
	return slices.ContainsFunc(p, func(network netip.Prefix) bool { return network.Contains(ip) })
}

// socketPeer returns the trusted loopback address that stands for a peer on a Unix socket, if there is one.
func (p proxyNetworks) socketPeer() (netip.Addr, bool) {
	if ip := netip.IPv6Loopback(); p.contain(ip) {
		return ip, true
	}
	ip := netip.AddrFrom4([4]byte{127, 0, 0, 1})
	return ip, p.contain(ip)
}

// peerOf returns the address from which a request has come, if it has one.
func (p proxyNetworks) peerOf(r *http.Request) (netip.AddrPort, bool) {
	if peer, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		return peer, true
	}
	_, isSocket := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	ip, trusted := p.socketPeer()
	return netip.AddrPortFrom(ip, 0), isSocket && trusted
}

// clientOf reads a list of addresses from its end, for as long as a proxy vouches for the next one. The client may
// have written the rest.
func (p proxyNetworks) clientOf(peer netip.Addr, list string) netip.Addr {
	for p.contain(peer) {
		comma := strings.LastIndexByte(list, ',')
		reported, err := p.parseHop(strings.TrimSpace(list[comma+1:]))
		if err != nil {
			break
		}
		peer = reported
		list = list[:max(0, comma)]
	}
	return peer
}

// parseHop parses an IP address, to which some proxies add a port or brackets.
func (p proxyNetworks) parseHop(text string) (netip.Addr, error) {
	if text == "unix:" { // nginx's name for a peer on a Unix socket
		ip, _ := p.socketPeer()
		return ip, nil
	}
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		return withPort.Addr(), nil
	}
	return netip.ParseAddr(strings.Trim(text, "[]"))
}
