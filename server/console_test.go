package server_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"io"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/poll"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// This backend reports the same activity to every caller.
type busy struct {
	fake
	answer *quernv1.MaintenanceServiceActivityResponse
}

func (b *busy) Activity(context.Context, *quernv1.MaintenanceServiceActivityRequest) (*quernv1.MaintenanceServiceActivityResponse, error) {
	return b.answer, nil
}

// A page is a response to a browser.
type page struct {
	code   int
	header http.Header
	body   []byte
	closes bool // the server closes the connection
}

// get sends a request as a browser would. The headers are given as alternating names and
// values.
func get(t *testing.T, s *server.Server, path string, headers ...string) page {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.HTTPAddr()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return page{response.StatusCode, response.Header, body, response.Close}
}

// TestConsoleOfUnreadyNode checks that a node that sends its clients away lets a browser load the console.
func TestConsoleOfUnreadyNode(t *testing.T) {
	t.Parallel()
	b := new(fake)
	b.ready.Store(failure.New(failure.StoreUnavailable, "no majority"))
	s := start(t, member{b})
	poll.Within(t, time.Minute, "the node closes connections", func() bool { return get(t, s, "/healthz").closes })
	for _, path := range []string{"/console/", "/console/main.js", "/quern.js"} {
		if p := get(t, s, path); p.code != http.StatusOK || p.closes {
			t.Errorf("%s: got the status %d, and closes is %t", path, p.code, p.closes)
		}
	}
}

// TestConsoleFiles checks that browsers can fetch every file of the console. They must not be
// allowed to run or load anything else.
func TestConsoleFiles(t *testing.T) {
	t.Parallel()
	s := start(t, &fake{})
	for _, path := range []string{"/", "/console"} {
		if r := get(t, s, path); r.code != http.StatusFound || r.header.Get("Location") != "./console/" {
			t.Errorf("%s leads to %q with %d, want a location that also works below a prefix", path, r.header.Get("Location"), r.code)
		}
	}
	err := fs.WalkDir(os.DirFS("internal/web/console"), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		r := get(t, s, "/console/"+strings.TrimSuffix(path, "index.html"))
		policy := r.header.Get("Content-Security-Policy")
		if r.code != http.StatusOK || !strings.Contains(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") {
			t.Errorf("%s: %d, policy %q", path, r.code, policy)
		}
		if again := get(t, s, "/console/"+strings.TrimSuffix(path, "index.html"), "If-None-Match", r.header.Get("ETag")); again.code != http.StatusNotModified {
			t.Errorf("%s is sent again: %d", path, again.code)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestConsoleActivity checks that an unchanged response is not sent to the same page twice, that
// the response is compressed, and that the response preserves user-supplied text exactly.
func TestConsoleActivity(t *testing.T) {
	t.Parallel()
	const key = "</script>\u202e\x00"
	b := &busy{answer: &quernv1.MaintenanceServiceActivityResponse{Hot: []*quernv1.KeyActivity{{Kind: "counter", Key: key, Operations: 7}}}}
	s := start(t, b)
	r := get(t, s, "/console/activity", "Accept-Encoding", "gzip")
	z, err := gzip.NewReader(bytes.NewReader(r.body))
	if err != nil {
		t.Fatal(err)
	}
	var got struct{ Hot []struct{ Key string } }
	if err := json.NewDecoder(z).Decode(&got); err != nil || len(got.Hot) != 1 || got.Hot[0].Key != key {
		t.Errorf("%v, %v", got, err)
	}
	if again := get(t, s, "/console/activity", "If-None-Match", r.header.Get("ETag")); again.code != http.StatusNotModified {
		t.Errorf("it is sent again: %d", again.code)
	}
	b.answer = new(quernv1.MaintenanceServiceActivityResponse)
	if next := get(t, s, "/console/activity", "If-None-Match", r.header.Get("ETag")); next.code != http.StatusOK {
		t.Errorf("the next answer is not sent: %d", next.code)
	}
}

// TestForeignPages checks the defense against DNS rebinding on a node that listens for other
// machines. A third party's page can make its own name resolve to the node. The browser then
// treats the node as the page's server, and sends that name in the Host header.
func TestForeignPages(t *testing.T) {
	t.Parallel()
	s := start(t, &fake{}, func(c *server.Config) {
		c.HTTP, c.Names = "0.0.0.0:0", []string{"n1.quern.example.com"}
	})
	for host, own := range map[string]bool{
		"10.1.2.3:7412": true, "[fd00::1]:7412": true, "localhost:7412": true, "n1": true, "n1:7412": true,
		"n1.quern.example.com": true, "console.EXAMPLE.com.": true, "quern.default.svc": true, "quern.default.svc.cluster.local": true, "n1.internal": true,
		"evil.example.org": false, "example.com.evil.org": false, "evilexample.com": false, "evil.github.io": false, "evil.co.uk": false,
	} {
		code, body := ask(t, s, host, "Origin", "http://"+host)
		if own && code != http.StatusOK || !own && (code != http.StatusForbidden || !strings.Contains(body, "--advertise")) {
			t.Errorf("a page of %s got %d %s", host, code, body)
		}
		if code, _ := ask(t, s, host, "Origin", "https://"+host, "Sec-Fetch-Site", "same-origin"); code != http.StatusOK {
			t.Errorf("a page of %s behind a proxy with TLS got %d", host, code)
		}
		if code, _ := ask(t, s, host); code != http.StatusOK {
			t.Errorf("a program that asked for %s got %d", host, code)
		}
	}
}
