package server_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/quern-io/quern/server"
)

func TestParseOrigins(t *testing.T) {
	t.Parallel()
	for origin, want := range map[string]string{
		"https://app.example":       "https://app.example",
		" HTTPS://App.Example:443/": "https://app.example",
		"capacitor://localhost":     "capacitor://localhost",
		"Ionic://localhost:80/":     "ionic://localhost:80",
		"app://-":                   "app://-",
		"app://.":                   "app://.",
		"safari-web-extension://AB": "safari-web-extension://ab",
		"http://my_app:3000":        "http://my_app:3000",
		"http://localhost:80":       "http://localhost",
		"http://localhost:443":      "http://localhost:443",
		"http://127.0.0.1:08080":    "http://127.0.0.1:8080",
		"http://[0:0::1]:8080":      "http://[::1]:8080",
		"https://bücher.example":    "https://xn--bcher-kva.example",
	} {
		if got, err := server.ParseOrigins([]string{origin}); err != nil || got[0] != want {
			t.Errorf("%q: got %q, %v; want %q", origin, got, err, want)
		}
	}
	for origin, want := range map[string]string{
		"*":                         "wildcards",
		"https://*.example":         "wildcards",
		"null":                      "any site",
		"":                          "must be http://HOST",
		"app.example":               "must be http://HOST",
		"localhost:8080":            "must be http://HOST",
		"file:///index.html":        "must be http://HOST",
		"file://host":               "must be http://HOST",
		"wss://app.example":         "must be http://HOST",
		"//app.example":             "must be http://HOST",
		"https://":                  "must be http://HOST",
		"https://a.example b":       "must be http://HOST",
		"https://app.example/chat":  "use https://app.example",
		"https://app.example?":      "use https://app.example",
		"https://alice@app.example": "use https://app.example",
		"https://app.example:70000": "port 70000",
		"https://a.example;b":       "not a valid host name",
	} {
		if _, err := server.ParseOrigins([]string{"http://localhost", origin}); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), `"`+origin+`"`) {
			t.Errorf("%q: got %v, want an error that names the origin and contains %q", origin, err, want)
		}
	}
}

const appOrigin = "https://app.example"

func allowApp(c *server.Config) {
	c.AllowOrigins = []string{"http://localhost:3000", "https://App.example/"}
}

func TestAllowedOrigin(t *testing.T) {
	t.Parallel()
	b := &fake{}
	s := start(t, b, allowApp)
	r := do(t, s, http.MethodOptions, "/Room/Post?key=lobby", nil, "Origin", appOrigin,
		"Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "authorization,idempotency-key")
	if r.code != http.StatusNoContent || r.header.Get("Access-Control-Allow-Origin") != appOrigin ||
		r.header.Get("Access-Control-Allow-Headers") != "authorization,idempotency-key" || b.calls.Load() != 0 {
		t.Errorf("preflight: got %d %v after %d calls", r.code, r.header, b.calls.Load())
	}
	// A page must be able to read errors as well as replies.
	for body, code := range map[string]int{`{"key":"k"}`: http.StatusOK, `{}`: http.StatusBadRequest} {
		r := do(t, s, http.MethodPost, addPath, strings.NewReader(body), "Origin", appOrigin, "Content-Type", "application/json")
		if r.code != code || r.header.Get("Access-Control-Allow-Origin") != appOrigin || r.header.Get("Access-Control-Expose-Headers") == "" ||
			r.header.Get("Vary") != "Origin" || r.header.Get("Access-Control-Allow-Credentials") != "" {
			t.Errorf("%s: got %d %v", body, r.code, r.header)
		}
	}
}

func TestForeignOrigin(t *testing.T) {
	t.Parallel()
	b := &fake{}
	open, closed := start(t, b, allowApp), start(t, b)
	for _, origin := range []string{"https://other.example", "http://app.example", "https://app.example:8443", "https://app.example.other.example", "null"} {
		for name, r := range map[string]response{
			"preflight":              do(t, open, http.MethodOptions, addPath, nil, "Origin", origin, "Access-Control-Request-Method", "POST"),
			"call":                   do(t, open, http.MethodPost, addPath, strings.NewReader(`{"key":"k"}`), "Origin", origin, "Content-Type", "application/json"),
			"events":                 do(t, open, http.MethodGet, "/Room/lines?key=k", nil, "Origin", origin, "Accept", "text/event-stream"),
			"preflight with no list": do(t, closed, http.MethodOptions, addPath, nil, "Origin", origin, "Access-Control-Request-Method", "POST"),
			"events with no list":    do(t, closed, http.MethodGet, "/Room/lines?key=k", nil, "Origin", origin, "Accept", "text/event-stream"),
		} {
			if r.code != http.StatusForbidden || r.header.Get("Quern-Reason") != "DENIED" || r.header.Get("Access-Control-Allow-Origin") != "" ||
				!strings.Contains(r.body, origin) || !strings.Contains(r.body, "--allow-origin") {
				t.Errorf("%s from %s: got %d %v %s", name, origin, r.code, r.header, r.body)
			}
		}
	}
	if n := b.calls.Load(); n != 0 {
		t.Errorf("the backend saw %d calls", n)
	}
}

// TestOwnOrigin checks that the console can call its node, both directly and through a proxy that
// replaces the Host header.
func TestOwnOrigin(t *testing.T) {
	t.Parallel()
	open, closed := start(t, &fake{}, allowApp), start(t, &fake{})
	for _, test := range []struct {
		to      *server.Server
		headers []string
	}{
		{open, []string{"Origin", "http://localhost:7412"}},
		{open, []string{"Origin", "https://proxy.example", "Sec-Fetch-Site", "same-origin"}},
		{closed, []string{"Origin", "http://proxy.example"}},
	} {
		if code, body := ask(t, test.to, "localhost:7412", test.headers...); code != http.StatusOK {
			t.Errorf("%v: got %d %s", test.headers, code, body)
		}
	}
}

func TestOriginsOfApps(t *testing.T) {
	t.Parallel()
	const headers = "cache-control,last-event-id,x-requested-with"
	origins := []string{"capacitor://localhost", "safari-web-extension://AB-12"}
	s := start(t, &fake{}, func(c *server.Config) { c.AllowOrigins = origins })
	for _, origin := range origins {
		r := do(t, s, http.MethodOptions, "/Room/lines?key=k", nil, "Origin", origin,
			"Access-Control-Request-Method", "GET", "Access-Control-Request-Headers", headers)
		if r.header.Get("Access-Control-Allow-Origin") != origin || r.header.Get("Access-Control-Allow-Headers") != headers {
			t.Errorf("%s: got %d %v", origin, r.code, r.header)
		}
	}
}
