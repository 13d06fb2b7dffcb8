package main

import (
	"encoding/base64"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// site is the program on a test world.
type site struct {
	url      string
	world    *grainstest.World
	provider *fakeProvider
	log      logLines
}

// logLines is a log whose records a test receives.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func newSite(t *testing.T) (*site, *browser) {
	t.Helper()
	s := &site{world: grainstest.New(t, kinds()...), provider: newFakeProvider(t), log: make(logLines, 100)}
	getenv := func(name string) string { return s.provider.settings()[name] }
	l, err := newLogin(s.world, getenv, slog.New(slog.NewTextHandler(s.log, nil)))
	must(t, err)
	server := httptest.NewServer(l.wrap(routes(s.world.Web(open...))))
	t.Cleanup(server.Close)
	s.url = server.URL
	return s, newBrowser(t, s.url)
}

// wantRefusal checks that a callback fails for the given cause, and logs nobody in.
func (s *site) wantRefusal(b *browser, query url.Values, cause string) {
	b.t.Helper()
	b.finish(query, http.StatusForbidden)
	if line := <-s.log; !strings.Contains(line, cause) {
		b.t.Errorf("the log lacks %q: %s", cause, line)
	}
	b.wantUser("")
}

func TestNotesArePrivate(t *testing.T) {
	s, b := newSite(t)
	ann := b.logIn(s.provider, "ann/{1}")
	b.send("POST", "/api/Note/Save?key="+ann, `"milk"`, http.StatusOK)
	b.send("POST", "/api/Session/Open?key="+ann, `"bob"`, http.StatusForbidden)
	if len(b.cookies) != 1 {
		t.Errorf("the cookies are %v", b.cookies)
	}

	other := newBrowser(t, s.url)
	other.send("GET", "/", "", http.StatusOK)
	other.send("POST", "/api/Note/Read?key="+ann, "{}", http.StatusUnauthorized)
	other.cookies["__Host-session"] = digest(b.cookies["__Host-session"]) // the key that operators see
	other.wantUser("")
	other.logIn(s.provider, "bob")
	other.send("POST", "/api/Note/Read?key="+ann, "{}", http.StatusForbidden)
}

func TestBadTokens(t *testing.T) {
	claim := func(name string, value any) func(*grant) {
		return func(g *grant) { g.claims[name] = value }
	}
	unsigned := func(claims string) any {
		encode := base64.RawURLEncoding.EncodeToString
		return encode([]byte(`{"alg":"none"}`)) + "." + encode([]byte(claims)) + "."
	}
	s, _ := newSite(t)
	for _, c := range []struct {
		name  string
		fault func(*grant)
		cause string
	}{
		{"other issuer", claim("iss", "https://localhost/other"), "different provider"},
		{"other audience", claim("aud", "other"), "expected audience"},
		{"second audience", claim("aud", []string{"notes", "other"}), "not issued to this client"},
		{"other party", claim("azp", "other"), "not issued to this client"},
		{"expired", claim("exp", 1), "expired"},
		{"other nonce", claim("nonce", "other"), "nonce"},
		{"no nonce", claim("nonce", nil), "nonce"},
		{"no subject", claim("sub", nil), "no subject"},
		{"other key", func(g *grant) { g.sign = signWith(newKey()) }, "verify signature"},
		{"unsigned", func(g *grant) { g.sign = unsigned }, "signature algorithm"},
		{"missing", func(g *grant) { g.sign = func(string) any { return nil } }, "no ID token"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newBrowser(t, s.url)
			s.wantRefusal(b, s.provider.approve(b.begin(), "ann", c.fault), c.cause)
		})
	}
}

func TestBadCallbacks(t *testing.T) {
	s, b := newSite(t)
	s.wantRefusal(b, nil, "no cookie")
	s.wantRefusal(b, url.Values{"state": b.begin()["state"], "error": {"access_denied"}}, "access_denied")

	// The code of another browser works neither with that browser's state nor with this one's.
	own := b.begin()
	foreign := s.provider.approve(newBrowser(t, s.url).begin(), "bob")
	s.wantRefusal(b, foreign, "no cookie")
	foreign.Set("state", own.Get("state"))
	s.wantRefusal(b, foreign, "invalid_grant")

	// A callback works once, and reloading it does not end the session.
	query := s.provider.approve(b.begin(), "ann")
	earlier := b.clone()
	b.finish(query, http.StatusSeeOther)
	ann := b.user()
	s.wantRefusal(earlier, query, "invalid_grant")
	b.finish(query, http.StatusSeeOther)
	b.wantUser(ann)
}

func TestTwoTabsLeaveOneSession(t *testing.T) {
	s, b := newSite(t)
	first := b.begin()
	ann := b.logIn(s.provider, "ann")
	replaced := b.clone()
	b.finish(s.provider.approve(first, "ann"), http.StatusSeeOther)
	b.wantUser(ann)
	replaced.wantUser("")
}

func TestLogout(t *testing.T) {
	s, b := newSite(t)
	ann := b.logIn(s.provider, "ann")
	phone := newBrowser(t, s.url)
	phone.logIn(s.provider, "ann")

	foreign := b.clone()
	foreign.header.Set("Sec-Fetch-Site", "same-site")
	foreign.header.Set("Origin", "https://other.localhost")
	foreign.send("POST", "/logout", "{}", http.StatusForbidden)
	b.send("GET", "/logout", "", http.StatusBadRequest)
	b.wantUser(ann)

	tab := b.clone()
	rest := tab.watch(ann)
	b.send("POST", "/logout", "{}", http.StatusOK)
	tab.wantUser("")
	s.world.Settle()
	phone.send("POST", "/api/Note/Save?key="+ann, `"later"`, http.StatusOK)
	if got := rest(); strings.Contains(got, "later") {
		t.Errorf("after the logout, the watch got %s", got)
	}
	tab.send("POST", "/logout", "{}", http.StatusOK) // a retry
}

func TestSessionsExpire(t *testing.T) {
	s, b := newSite(t)
	b.cookies["__Host-session"] = "unknown" // closing it must store nothing
	ann := b.logIn(s.provider, "ann")
	s.world.Advance(sessionTime / 2)
	b.wantUser(ann)
	s.world.Advance(sessionTime / 2)
	s.world.Settle()
	b.wantUser("")
	for session, err := range grains.All[Session](t.Context(), s.world, SessionKind, grains.Range[string]{}) {
		t.Errorf("a session is left: %v, %v", session, err)
	}
}

func TestProviderOutageAndNewKey(t *testing.T) {
	s, b := newSite(t)
	p := s.provider
	p.change(func() { p.down = true })
	b.send("GET", "/login", "", http.StatusBadGateway)
	p.change(func() { p.down = false })
	ann := b.logIn(p, "ann")

	p.change(func() { p.key = newKey() })
	b.logIn(p, "ann")
	p.change(func() { p.down = true })
	b.wantUser(ann)
}

func TestBadSettings(t *testing.T) {
	for _, c := range []struct{ name, value string }{
		{"SITE_URL", "http://notes.example"},
		{"SITE_URL", "localhost:8080"},
		{"SITE_URL", "https://notes.example/app"},
		{"OIDC_ISSUER", "http://localhost.example"},
		{"OIDC_CLIENT_ID", ""},
	} {
		settings := (&fakeProvider{url: "http://localhost"}).settings()
		settings[c.name] = c.value
		_, err := newLogin(nil, func(name string) string { return settings[name] }, nil)
		if err == nil || !strings.Contains(err.Error(), c.name) {
			t.Errorf("%s=%s: got %v", c.name, c.value, err)
		}
	}
}
