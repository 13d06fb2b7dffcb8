package main

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/oauth2"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

const (
	sessionCookie = "session"
	// attemptCookie is followed by the attempt's state, so that several tabs can log in at once.
	attemptCookie = "login-"
	// attemptTime is how long a user may stay at the provider.
	attemptTime = 10 * time.Minute
)

// login keeps its attempts in cookies and its sessions in grains, so any node can serve any of its requests.
type login struct {
	node     handles.Invoker
	provider *provider
	secure   bool // browsers reach the site over HTTPS
	log      *slog.Logger
}

// newLogin reads the settings. It does no I/O.
func newLogin(node handles.Invoker, getenv func(string) string, log *slog.Logger) (*login, error) {
	for _, name := range []string{"SITE_URL", "OIDC_ISSUER", "OIDC_CLIENT_ID", "OIDC_CLIENT_SECRET"} {
		if getenv(name) == "" {
			return nil, fmt.Errorf("the variable %s is not set", name)
		}
	}
	site, err := parseSecureURL(getenv("SITE_URL"))
	if err != nil {
		return nil, fmt.Errorf("SITE_URL: %w", err)
	}
	if site.RequestURI() != "/" {
		return nil, fmt.Errorf("SITE_URL: %q must have no path or query", site)
	}
	if _, err := parseSecureURL(getenv("OIDC_ISSUER")); err != nil {
		return nil, fmt.Errorf("OIDC_ISSUER: %w", err)
	}
	p := &provider{
		issuer:       getenv("OIDC_ISSUER"),
		clientID:     getenv("OIDC_CLIENT_ID"),
		clientSecret: getenv("OIDC_CLIENT_SECRET"),
		redirectURL:  site.Scheme + "://" + site.Host + "/login/callback",
	}
	return &login{node: node, provider: p, secure: site.Scheme == "https", log: log}, nil
}

func parseSecureURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	if err != nil {
		return nil, err
	}
	local := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	if (u.Scheme == "https" && u.Host != "") || (u.Scheme == "http" && local) {
		return u, nil
	}
	return nil, fmt.Errorf("%q must begin with https://, or with http://localhost", text)
}

// wrap adds the routes of the login to a site, and names the user of each of the site's requests.
func (l *login) wrap(site http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /login", l.begin)
	mux.Handle("GET /login/callback", l.identify(http.HandlerFunc(l.finish)))
	mux.Handle("/logout", quern.JSON(l.logOut))
	mux.Handle("/me", l.identify(quern.JSON(me)))
	mux.Handle("/", l.identify(site))
	return mux
}

// begin sends the browser to the provider. It stores nothing, because anyone can call it.
func (l *login) begin(w http.ResponseWriter, r *http.Request) {
	a := attempt{state: rand.Text(), nonce: rand.Text(), verifier: oauth2.GenerateVerifier()}
	to, err := l.provider.loginURL(r.Context(), a)
	if err != nil {
		l.fail(w, r, http.StatusBadGateway, err)
		return
	}
	l.setCookie(w, attemptCookie+a.state, a.nonce+"."+a.verifier, attemptTime)
	http.Redirect(w, r, to, http.StatusSeeOther)
}

// finish receives the browser from the provider, and replaces its session with a new one.
func (l *login) finish(w http.ResponseWriter, r *http.Request) {
	user, err := l.authenticate(w, r)
	if errors.Is(err, errNoAttempt) && grains.UserFrom(r.Context()) != "" { // the user has gone back after logging in
		http.Redirect(w, r, "/", http.StatusSeeOther)
		return
	}
	if err != nil {
		l.fail(w, r, http.StatusForbidden, err)
		return
	}
	if err := l.closeSession(r); err != nil {
		l.fail(w, r, http.StatusServiceUnavailable, err)
		return
	}
	token := rand.Text()
	if err := SessionAt(l.node, digest(token)).Open(r.Context(), user); err != nil {
		l.fail(w, r, http.StatusServiceUnavailable, err)
		return
	}
	l.setCookie(w, sessionCookie, token, sessionTime)
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

var errNoAttempt = errors.New("the browser has no cookie for this login, which has ended, or did not begin at SITE_URL")

// authenticate ends the browser's attempt, and returns its user.
func (l *login) authenticate(w http.ResponseWriter, r *http.Request) (string, error) {
	query := r.URL.Query()
	a := attempt{state: query.Get("state")}
	a.nonce, a.verifier, _ = strings.Cut(l.cookie(r, attemptCookie+a.state), ".")
	if a.nonce == "" || a.verifier == "" {
		return "", errNoAttempt
	}
	l.deleteCookie(w, attemptCookie+a.state)
	if query.Has("error") {
		return "", fmt.Errorf("the provider has refused: %.100s: %.200s", query.Get("error"), query.Get("error_description"))
	}
	return l.provider.redeem(r.Context(), a, query.Get("code"))
}

// fail logs the cause, which may quote the provider, and shows the user a neutral page.
func (l *login) fail(w http.ResponseWriter, r *http.Request, status int, err error) {
	l.log.WarnContext(r.Context(), "login has failed", slog.Any("err", err))
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	fmt.Fprintln(w, `<!doctype html><title>Login</title><p>The login has failed. <a href="/login">Try again</a>`)
}

// identify tells Quern which user has sent a request.
func (l *login) identify(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if token := l.cookie(r, sessionCookie); token != "" {
			user, err := SessionAt(l.node, digest(token)).Who(r.Context())
			if err != nil {
				http.Error(w, "cannot check the session", http.StatusServiceUnavailable) // the page retries
				return
			}
			if user != "" {
				r = r.WithContext(grains.WithUser(r.Context(), user))
			}
		}
		next.ServeHTTP(w, r)
	})
}

func me(_ http.ResponseWriter, r *http.Request, _ struct{}) (string, error) {
	return grains.UserFrom(r.Context()), nil
}

// logOut keeps the cookie until the session has ended, so that the page can retry.
func (l *login) logOut(w http.ResponseWriter, r *http.Request, _ struct{}) (struct{}, error) {
	if l.cookie(r, sessionCookie) == "" { // as from another site, which must not be able to delete the cookie
		return struct{}{}, nil
	}
	if err := l.closeSession(r); err != nil {
		return struct{}{}, err
	}
	l.deleteCookie(w, sessionCookie)
	return struct{}{}, nil
}

func (l *login) closeSession(r *http.Request) error {
	token := l.cookie(r, sessionCookie)
	if token == "" {
		return nil
	}
	return SessionAt(l.node, digest(token)).Close(r.Context())
}

// cookieName adds the prefix with which browsers keep other subdomains and plain HTTP from setting the cookie.
func (l *login) cookieName(name string) string {
	if l.secure {
		return "__Host-" + name
	}
	return name
}

func (l *login) cookie(r *http.Request, name string) string {
	c, err := r.Cookie(l.cookieName(name))
	if err != nil {
		return ""
	}
	return c.Value
}

func (l *login) setCookie(w http.ResponseWriter, name, value string, lifetime time.Duration) {
	w.Header().Set("Cache-Control", "no-store")
	http.SetCookie(w, &http.Cookie{
		Name:     l.cookieName(name),
		Value:    value,
		Path:     "/",
		MaxAge:   int(lifetime.Seconds()),
		Secure:   l.secure,
		HttpOnly: true,
		SameSite: http.SameSiteLaxMode, // with Strict, the browser would return from the provider without it
	})
}

func (l *login) deleteCookie(w http.ResponseWriter, name string) {
	l.setCookie(w, name, "", -time.Second)
}

func digest(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }
