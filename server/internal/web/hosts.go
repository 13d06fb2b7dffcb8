package web

import (
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"

	"github.com/quern-io/quern/internal/sys/machine"
)

// In a DNS rebinding attack, a web page's host name is made to resolve to a node's address. The
// browser then treats the node as the page's own origin, so the page could reach a node on a
// private network. Only the Host header reveals the attack.

// localOnly rejects requests for non-loopback hosts if the listener is bound to a loopback
// address. The first argument is the listener's actual address, and the second is the listener's
// configured address.
func localOnly(bound, named string, next http.Handler) http.Handler {
	if !machine.LocalHost(hostOf(bound)) {
		return next
	}
	own := hostOf(named)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostOf(r.Host)
		// Browsers always send a host, but HTTP/1.0 health checks may omit it.
		if host == "" || machine.LocalHost(host) || strings.EqualFold(host, own) {
			next.ServeHTTP(w, r)
			return
		}
		writeText(w, http.StatusForbidden,
			"host not allowed: this node listens on a loopback address and only serves requests for localhost; "+
				"a proxy in front of it must set the Host header to localhost")
	})
}

// ownPages rejects browser requests for a host name that a third party could have registered.
// Names in the node's own domains are accepted. A request over TLS is always accepted, because the
// browser has verified the node's certificate, which rules out DNS rebinding. If a proxy ends the TLS, the
// header Sec-Fetch-Site shows it: browsers send it only over TLS or to localhost, and pages cannot set it. If the node has
// access rules, a request with a token is also accepted, because a rebinding page has no token.
// A request from an allowed origin, or for the host of one, is accepted too, because a rebinding
// page has a host name of its own.
func (s *Site) ownPages(rt *Routes, next http.Handler) http.Handler {
	domains := s.ownDomains()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A browser sends no Origin header with a GET to the page's own origin.
		page := first(r.Header, "Origin") != "" || strings.HasPrefix(r.URL.Path, consolePath) || rt.wantsEvents(r)
		secure := r.TLS != nil || first(r.Header, "Sec-Fetch-Site") != ""
		trusted := secure || (rt.cfg.Control.Access != nil && first(r.Header, "Authorization") != "") || s.allowsOrigin(r) || s.allowsHost(r)
		if !page || trusted || ownHost(hostOf(r.Host), domains) {
			next.ServeHTTP(w, r)
			return
		}
		writeText(w, http.StatusForbidden,
			"host not allowed: browsers must reach this node by IP address, by a name in its own domain (see --advertise) or over TLS; "+
				"a proxy in front of it must set the Host header to the node's address")
	})
}

// ownDomains returns the registrable domains of the names by which the node is known.
func (s *Site) ownDomains() (domains []string) {
	machineName, _ := os.Hostname()
	for _, name := range append([]string{machineName, s.Addr}, s.Names...) {
		if domain, err := publicsuffix.EffectiveTLDPlusOne(plainName(hostOf(name))); err == nil {
			domains = append(domains, domain)
		}
	}
	return domains
}

// ownHost reports whether host belongs to one of the domains, or cannot be registered by a third
// party.
func ownHost(host string, domains []string) bool {
	host = plainName(host)
	if _, err := netip.ParseAddr(host); err == nil || !strings.Contains(host, ".") || machine.LocalHost(host) {
		return true
	}
	// A single-label suffix that is not on the public suffix list, such as internal, lan or svc,
	// has no public registry.
	if suffix, listed := publicsuffix.PublicSuffix(host); !listed && !strings.Contains(suffix, ".") {
		return true
	}
	domain, err := publicsuffix.EffectiveTLDPlusOne(host)
	return err == nil && slices.Contains(domains, domain)
}

func plainName(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// hostOf returns the host of HOST, HOST:PORT or a bracketed address.
func hostOf(hostport string) string {
	if host, _, err := net.SplitHostPort(hostport); err == nil {
		return host
	}
	return strings.TrimSuffix(strings.TrimPrefix(hostport, "["), "]")
}
