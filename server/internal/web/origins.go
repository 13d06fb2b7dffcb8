package web

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/idna"

	"github.com/quern-io/quern/failure"
)

// A browser lets a page call another origin only if the server approves (CORS). The server approves
// the origins in Site.Origins and no others. It never allows credentials, so a page cannot
// use the browser's cookies or client certificate, and must send a token itself.

// preflightMaxAge is the number of seconds for which a browser may cache an approval. A stale
// approval grants nothing, because the server checks the origin of every request.
const preflightMaxAge = "3600"

// defaultPorts maps each scheme of an origin to the port that browsers omit.
var defaultPorts = map[string]uint64{"http": 80, "https": 443}

// pagelessSchemes never appear in an Origin header. Any other scheme can, because mobile apps, desktop
// apps and browser extensions choose their own.
var pagelessSchemes = []string{"", "file", "ftp", "ws", "wss"}

// asciiHost matches the hosts that need no conversion. Browsers allow more of them than DNS does.
var asciiHost = regexp.MustCompile(`^[\w.-]+$`)

// ParseOrigins validates web origins, such as https://app.example.com, and returns them in the form
// in which browsers send them.
func ParseOrigins(origins []string) ([]string, error) {
	parsed := make([]string, len(origins))
	for i, origin := range origins {
		var err error
		if parsed[i], err = parseOrigin(strings.TrimSpace(origin)); err != nil {
			return nil, fmt.Errorf("invalid allowed origin %q: %w", origin, err)
		}
	}
	return parsed, nil
}

func parseOrigin(origin string) (string, error) {
	u, err := url.Parse(origin)
	switch {
	case strings.Contains(origin, "*"):
		return "", errors.New("wildcards are not supported; name each origin")
	case origin == "null":
		return "", errors.New("any site can use this origin; serve the page over HTTP, and allow the origin of that server")
	case err != nil || slices.Contains(pagelessSchemes, u.Scheme) || u.Hostname() == "":
		return "", errors.New("must be http://HOST[:PORT], https://HOST[:PORT], or the origin of an app, such as capacitor://localhost")
	case u.User != nil || (u.Path != "" && u.Path != "/") || strings.ContainsAny(origin, "?#"):
		return "", fmt.Errorf("an origin has no user, path, query or fragment; use %s://%s", u.Scheme, u.Host)
	}
	host, err := originHost(u.Hostname())
	if err != nil {
		return "", err
	}
	if u.Port() == "" {
		return u.Scheme + "://" + host, nil
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	switch {
	case err != nil || port == 0:
		return "", fmt.Errorf("port %s is not between 1 and 65535", u.Port())
	case port == defaultPorts[u.Scheme]:
		return u.Scheme + "://" + host, nil
	default:
		return fmt.Sprintf("%s://%s:%d", u.Scheme, host, port), nil
	}
}

// originHost returns a host as browsers write it in an origin.
func originHost(host string) (string, error) {
	if ip, err := netip.ParseAddr(host); err == nil && ip.Is6() {
		return "[" + ip.String() + "]", nil
	}
	if asciiHost.MatchString(host) {
		return strings.ToLower(host), nil
	}
	ascii, err := idna.Lookup.ToASCII(host)
	if err != nil {
		return "", fmt.Errorf("%q is not a valid host name", host)
	}
	return ascii, nil
}

// allowsOrigin reports whether a request comes from a page of an allowed origin.
func (s *Site) allowsOrigin(r *http.Request) bool {
	return slices.Contains(s.Origins, strings.ToLower(first(r.Header, "Origin")))
}

// allowsHost reports whether a request is addressed to the host of an allowed origin. That is the
// case if a proxy serves a page and the node under one name.
func (s *Site) allowsHost(r *http.Request) bool {
	return slices.ContainsFunc(s.Origins, func(origin string) bool {
		scheme, host, _ := strings.Cut(origin, "://")
		return defaultPorts[scheme] != 0 && strings.EqualFold(host, r.Host)
	})
}

// crossOrigin approves the requests of pages from the allowed origins, and rejects the requests of
// other foreign pages with DENIED.
func (s *Site) crossOrigin(rt *Routes, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		if len(s.Origins) > 0 {
			h.Add("Vary", "Origin")
		}
		switch {
		case s.allowsOrigin(r):
			h.Set("Access-Control-Allow-Origin", first(r.Header, "Origin"))
			if isPreflight(r) {
				approvePreflight(w, r)
				return
			}
			h.Set("Access-Control-Expose-Headers", "*")
		case s.refusesOrigin(rt, r):
			writeError(w, r, failure.New(failure.Denied,
				"pages from the origin %.200q may not call this node; to allow them, start the node with --allow-origin", first(r.Header, "Origin")))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// refusesOrigin reports whether to reject a request whose origin is not in the allowed list.
//
// If the list is empty, a POST is served whatever its origin. A browser sends a call only after a
// successful preflight, so a POST from another origin must have come through a proxy that has
// approved the origin itself.
func (s *Site) refusesOrigin(rt *Routes, r *http.Request) bool {
	origin := first(r.Header, "Origin")
	_, host, _ := strings.Cut(origin, "://")
	if origin == "" || strings.EqualFold(host, r.Host) || first(r.Header, "Sec-Fetch-Site") == "same-origin" {
		return false
	}
	return len(s.Origins) > 0 || isPreflight(r) || rt.wantsEvents(r)
}

func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && first(r.Header, "Access-Control-Request-Method") != ""
}

// approvePreflight allows the methods that the listener serves, with any headers.
func approvePreflight(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Add("Vary", "Access-Control-Request-Headers")
	h.Set("Access-Control-Allow-Methods", "GET, POST")
	// A wildcard would not cover Authorization.
	h.Set("Access-Control-Allow-Headers", cmp.Or(first(r.Header, "Access-Control-Request-Headers"), "content-type"))
	h.Set("Access-Control-Max-Age", preflightMaxAge)
	w.WriteHeader(http.StatusNoContent)
}
