package web

import (
	"context"
	"net/http"
	"net/netip"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
)

// This file has the further checks of a handler that a program opens to the whole web.

var errForged = failure.New(failure.Denied, "a page from another origin may not use this site's cookies")

var crossOrigin = http.NewCrossOriginProtection()

// SameOrigin rejects a POST from a page of another origin if the browser has added credentials by itself.
func SameOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isForged(r) {
			writeError(w, r, connectFailure(errForged))
			return
		}
		next.ServeHTTP(w, r)
	})
}

func isForged(r *http.Request) bool { return hasAmbientCredentials(r) && crossOrigin.Check(r) != nil }

func hasAmbientCredentials(r *http.Request) bool {
	scheme, _, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return r.Header.Get("Cookie") != "" || (scheme != "" && !strings.EqualFold(scheme, "Bearer")) || (r.TLS != nil && len(r.TLS.PeerCertificates) > 0)
}

// ClientOf names the client whose watches are limited together: the user, or else the remote address. A
// private address is probably a proxy for many clients, so each of its connections counts as one.
func ClientOf(ctx context.Context, conn string) string {
	if user := callinfo.From(ctx).UserName(); user != "" {
		return "user " + user
	}
	remote, err := netip.ParseAddrPort(conn)
	ip := remote.Addr().Unmap()
	switch {
	case err != nil || ip.IsPrivate() || !ip.IsGlobalUnicast():
		return conn
	case ip.Is6(): // one client has a whole network
		return netip.PrefixFrom(ip, 64).Masked().String()
	default:
		return ip.String()
	}
}
