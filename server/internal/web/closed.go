package web

import (
	"context"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/server/internal/admit"
)

// This file has the further checks of a handler that a program opens to the whole web.

var crossOrigin = http.NewCrossOriginProtection()

type (
	// trustedKey marks the context of a request from a page whose origin the program trusts.
	trustedKey struct{}
	// forwardedKey is the context key for the addresses that a request's proxies have reported.
	forwardedKey struct{}
)

// maxForwardedBytes limits the part of the header X-Forwarded-For that names a client.
const maxForwardedBytes = 256

// OwnRoute is a program's own handler behind its rules.
type OwnRoute struct {
	Pattern string // as for http.ServeMux
	// Serve either responds, or returns the reason why the rules have turned the request away.
	Serve func(http.ResponseWriter, *http.Request) *failure.Error
}

// handler returns the route's handler. Its response may be a stream, so it is one of the logins.
func (o OwnRoute) handler(logins *admit.Logins) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, done := logins.Begin(r.Context(), false)
		defer done()
		if refused := o.Serve(w, r.WithContext(ctx)); refused != nil {
			writeRouteError(w, r, refused, false)
		}
	}
}

// Closed rejects the requests that fail checkOrigin, and prepares the others for ClientOf. It passes those
// that match none of the program's own routes to next. Like http.ServeMux, it panics if a pattern is invalid.
func Closed(next http.Handler, own []OwnRoute, logins *admit.Logins) http.Handler {
	if len(own) > 0 {
		mux := http.NewServeMux()
		mux.Handle("/", next)
		for _, route := range own {
			mux.Handle(route.Pattern, route.handler(logins))
		}
		next = mux
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = withShortErrors(r)
		if refused := checkOrigin(r); refused != nil {
			writeError(w, r, refused)
			return
		}
		if via := strings.Join(r.Header.Values("X-Forwarded-For"), ","); via != "" {
			via = via[max(0, len(via)-maxForwardedBytes):] // each proxy appends to the list
			r = r.WithContext(context.WithValue(r.Context(), forwardedKey{}, via))
		}
		next.ServeHTTP(w, r)
	})
}

// TrustOrigins lets the pages of the given origins send requests with credentials, and read the responses.
func TrustOrigins(next http.Handler, origins []string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Add("Vary", "Origin")
		origin := first(r.Header, "Origin")
		if !slices.Contains(origins, strings.ToLower(origin)) {
			next.ServeHTTP(w, r)
			return
		}
		h.Set("Access-Control-Allow-Origin", origin)
		h.Set("Access-Control-Allow-Credentials", "true")
		if isPreflight(r) {
			approvePreflight(w, r)
			return
		}
		h.Add("Access-Control-Expose-Headers", httpCookies)
		h.Add("Access-Control-Expose-Headers", "Retry-After")
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), trustedKey{}, true)))
	})
}

// checkOrigin refuses a POST from a page of an untrusted origin if the browser has added credentials by itself.
func checkOrigin(r *http.Request) *failure.Error {
	if !hasAmbientCredentials(r) || crossOrigin.Check(r) == nil || r.Context().Value(trustedKey{}) != nil {
		return nil
	}
	const refused = "a page from the origin %.200q may not use the cookies of the host %.200q; "
	const remedy = "to allow the origin, wrap the program's handler in quern.TrustOrigins"
	if first(r.Header, "Sec-Fetch-Site") == "" { // over plain HTTP, only the header Host can show that the page is the site's own
		return failure.New(failure.Denied, refused+"if that is this site behind a proxy, make the proxy pass on the header Host "+
			"(in nginx: proxy_set_header Host $http_host); "+remedy, first(r.Header, "Origin"), r.Host)
	}
	return failure.New(failure.Denied, refused+remedy, first(r.Header, "Origin"), r.Host)
}

func hasAmbientCredentials(r *http.Request) bool {
	scheme, _, _ := strings.Cut(first(r.Header, "Authorization"), " ")
	return first(r.Header, "Cookie") != "" || (scheme != "" && !strings.EqualFold(scheme, "Bearer")) || (r.TLS != nil && len(r.TLS.PeerCertificates) > 0)
}

// ClientOf names the client whose watches are limited together: the user, or else the remote address. A
// private address is probably a proxy for many clients, so each of its connections counts as one. A public
// address may be a CDN's, so the addresses that it reports tell its clients apart, as a mere claim.
func ClientOf(ctx context.Context, conn string) (proven, claimed string) {
	if user := callinfo.From(ctx).UserName(); user != "" {
		return "user " + user, ""
	}
	remote, err := netip.ParseAddrPort(conn)
	ip := remote.Addr().Unmap()
	switch {
	case err != nil || ip.IsPrivate() || !ip.IsGlobalUnicast():
		return conn, ""
	case ip.Is6(): // one client has a whole network
		proven = netip.PrefixFrom(ip, 64).Masked().String()
	default:
		proven = ip.String()
	}
	if via, ok := ctx.Value(forwardedKey{}).(string); ok {
		claimed = proven + " for " + via
	}
	return proven, claimed
}
