package main

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"golang.org/x/oauth2"
)

// siteURL is never dialed. The tests send its requests to nodes, as a proxy with TLS would.
const siteURL = "https://localhost"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeProvider is an OpenID provider on loopback. It requires PKCE, and accepts each code once.
type fakeProvider struct {
	url string

	mu     sync.Mutex
	down   bool
	key    ed25519.PrivateKey
	grants map[string]*grant // by code
}

// grant is what a code stands for.
type grant struct {
	challenge string
	claims    map[string]any
	sign      func(claims string) any
}

func newFakeProvider(t *testing.T) *fakeProvider {
	t.Helper()
	p := &fakeProvider{key: newKey(), grants: make(map[string]*grant)}
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	p.url = server.URL
	return p
}

func newKey() ed25519.PrivateKey {
	_, key, _ := ed25519.GenerateKey(nil) // the default source cannot fail
	return key
}

func signWith(key ed25519.PrivateKey) func(string) any {
	return func(claims string) any { return oidctest.SignIDToken(key, "key", oidc.EdDSA, claims) }
}

func (p *fakeProvider) settings() map[string]string {
	return map[string]string{"SITE_URL": siteURL, "OIDC_ISSUER": p.url, "OIDC_CLIENT_ID": "notes", "OIDC_CLIENT_SECRET": "secret"}
}

func (p *fakeProvider) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *fakeProvider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.down:
		http.Error(w, "down", http.StatusServiceUnavailable)
	case r.URL.Path == "/token":
		p.serveToken(w, r)
	default:
		discovery := oidctest.Server{
			PublicKeys: []oidctest.PublicKey{{PublicKey: p.key.Public(), KeyID: "key", Algorithm: oidc.EdDSA}},
			Algorithms: []string{oidc.EdDSA, "none"},
		}
		discovery.SetIssuer("http://" + r.Host)
		discovery.ServeHTTP(w, r)
	}
}

func (p *fakeProvider) serveToken(w http.ResponseWriter, r *http.Request) {
	g := p.grants[r.FormValue("code")]
	delete(p.grants, r.FormValue("code"))
	if g == nil || g.challenge != oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier")) {
		http.Error(w, "invalid_grant", http.StatusBadRequest)
		return
	}
	if id, secret, _ := r.BasicAuth(); id != "notes" || secret != "secret" {
		http.Error(w, "invalid_client", http.StatusUnauthorized)
		return
	}
	claims, _ := json.Marshal(g.claims)
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(map[string]any{"access_token": "unused", "id_token": g.sign(string(claims))})
}

// approve stands in for the provider's login page. It returns the query with which the browser comes back.
func (p *fakeProvider) approve(asked url.Values, subject string, faults ...func(*grant)) url.Values {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := &grant{
		challenge: asked.Get("code_challenge"),
		sign:      signWith(p.key),
		claims: map[string]any{
			"iss":   p.url,
			"sub":   subject,
			"aud":   asked.Get("client_id"),
			"nonce": asked.Get("nonce"),
			"exp":   time.Now().Add(time.Hour).Unix(),
		},
	}
	for _, fault := range faults {
		fault(g)
	}
	code := rand.Text()
	p.grants[code] = g
	return url.Values{"code": {code}, "state": {asked.Get("state")}}
}

// browser keeps cookies, checks their attributes, and follows no redirects.
type browser struct {
	t       *testing.T
	node    string // the URL to which the next request goes
	cookies map[string]string
	header  http.Header
}

func newBrowser(t *testing.T, node string) *browser {
	t.Helper()
	return &browser{t, node, make(map[string]string), http.Header{"Content-Type": {"application/json"}}}
}

func (b *browser) clone() *browser {
	return &browser{b.t, b.node, maps.Clone(b.cookies), b.header.Clone()}
}

func (b *browser) send(method, path, body string, want int) *http.Response {
	b.t.Helper()
	r, err := http.NewRequestWithContext(b.t.Context(), method, b.node+path, strings.NewReader(body))
	must(b.t, err)
	r.Header = b.header.Clone()
	for name, value := range b.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	got, err := http.DefaultTransport.RoundTrip(r)
	must(b.t, err)
	b.t.Cleanup(func() { _ = got.Body.Close() })
	if got.StatusCode != want {
		b.t.Fatalf("%s %s: got %s, want %d", method, path, got.Status, want)
	}
	for _, c := range got.Cookies() {
		hostOnly := strings.HasPrefix(c.Name, "__Host-") && c.Path == "/" && c.Domain == ""
		if !hostOnly || !c.Secure || !c.HttpOnly || c.SameSite != http.SameSiteLaxMode {
			b.t.Errorf("unsafe cookie: %s", c)
		}
		b.cookies[c.Name] = c.Value
		if c.MaxAge < 0 {
			delete(b.cookies, c.Name)
		}
	}
	return got
}

// begin returns the query that the browser takes to the provider.
func (b *browser) begin() url.Values {
	b.t.Helper()
	to, err := b.send("GET", "/login", "", http.StatusSeeOther).Location()
	must(b.t, err)
	asked := to.Query()
	if asked.Get("redirect_uri") != siteURL+"/login/callback" || asked.Get("code_challenge_method") != "S256" {
		b.t.Fatalf("redirected to %s", to)
	}
	return asked
}

func (b *browser) finish(query url.Values, want int) {
	b.t.Helper()
	b.send("GET", "/login/callback?"+query.Encode(), "", want)
}

func (b *browser) logIn(p *fakeProvider, subject string) string {
	b.t.Helper()
	b.finish(p.approve(b.begin(), subject), http.StatusSeeOther)
	return b.user()
}

func (b *browser) user() (user string) {
	b.t.Helper()
	must(b.t, json.NewDecoder(b.send("POST", "/me", "{}", http.StatusOK).Body).Decode(&user))
	return user
}

func (b *browser) wantUser(want string) {
	b.t.Helper()
	if got := b.user(); got != want {
		b.t.Errorf("the user is %q, want %q", got, want)
	}
}

// watch saves a note, and watches it. The result waits for the end of the stream, and returns its rest.
func (b *browser) watch(user string) (rest func() string) {
	b.t.Helper()
	b.send("POST", "/api/Note/Save?key="+user, `"milk"`, http.StatusOK)
	stream := bufio.NewReader(b.send("GET", "/api/Note/Read?key="+user, "", http.StatusOK).Body)
	for line := ""; !strings.Contains(line, "milk"); {
		var err error
		line, err = stream.ReadString('\n')
		must(b.t, err)
	}
	return func() string {
		text, err := io.ReadAll(stream)
		must(b.t, err)
		return string(text)
	}
}
