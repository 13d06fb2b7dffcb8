package consul

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/text/textfile"
)

// The token file is read for every request, about six times per second, so a request that is sent
// after the file was replaced uses the new token. If the new token cannot be used, the previous
// token stays in effect and the problem is reported.

const tokenHeader = "X-Consul-Token" //nolint:gosec // not a credential

// tokens is an http.RoundTripper that sends each request with the token from a file. If Consul
// rejects that token, the request is resent with the last token that Consul accepted. Resending is
// safe, because a rejected request has no effect.
type tokens struct {
	next http.RoundTripper
	path string
	log  *slog.Logger

	mu       sync.Mutex
	token    string // the current token from the file
	accepted bool   // whether Consul has accepted the current token
	previous string // the last token that Consul accepted before the current one, or empty
	warning  string // the last warning that was logged
	warnedAt time.Time
}

// newTokens returns nil unless the token in conf comes from a token file. The Consul library must
// already have filled in conf.
func newTokens(conf *api.Config, log *slog.Logger) *tokens {
	if conf.TokenFile == "" {
		return nil
	}
	t := &tokens{next: conf.HttpClient.Transport, path: conf.TokenFile, log: log}
	if t.next == nil {
		t.next = http.DefaultTransport
	}
	if token := t.read(); token != "" && token != conf.Token {
		return nil // another token was configured and takes precedence over the file
	}
	return t
}

// RoundTrip implements http.RoundTripper.
func (t *tokens) RoundTrip(r *http.Request) (*http.Response, error) {
	token := t.read()
	resp, err := t.send(r, token)
	if err != nil {
		return nil, err
	}
	if !refusesToken(resp) {
		t.noteAccepted(token)
		reportToken(r, token)
		return resp, nil
	}
	t.mu.Lock()
	previous := t.previous
	t.mu.Unlock()
	repeat, ok := repeated(r)
	if previous == "" || !ok {
		return resp, nil
	}
	again, err := t.send(repeat, previous)
	if err != nil {
		return resp, nil //nolint:nilerr // return the first response instead
	}
	if refusesToken(again) {
		_ = again.Body.Close() // the body has already been read
		return resp, nil
	}
	_ = resp.Body.Close() // this body has already been read too
	reportToken(r, previous)
	t.warn("Consul rejected the new token; this node continues to use the previous token", errors.New("the new token is invalid, has expired, or lacks the required permissions"))
	return again, nil
}

// tokenUsed is the context key for a *string that receives the token with which Consul accepted
// the request.
type tokenUsed struct{}

func reportToken(r *http.Request, token string) {
	if used, ok := r.Context().Value(tokenUsed{}).(*string); ok {
		*used = token
	}
}

// repeated returns a copy of r that can be sent again. ok is false if the body cannot be read a
// second time.
func repeated(r *http.Request) (repeat *http.Request, ok bool) {
	repeat = r.Clone(r.Context())
	if r.Body == nil || r.Body == http.NoBody {
		return repeat, true
	}
	if r.GetBody == nil {
		return nil, false
	}
	body, err := r.GetBody()
	repeat.Body = body
	return repeat, err == nil
}

func (t *tokens) send(r *http.Request, token string) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Del(tokenHeader)
	if token != "" {
		r.Header.Set(tokenHeader, token)
	}
	return t.next.RoundTrip(r)
}

// CloseIdleConnections closes the connections that are not in use.
func (t *tokens) CloseIdleConnections() {
	if next, ok := t.next.(interface{ CloseIdleConnections() }); ok {
		next.CloseIdleConnections()
	}
}

// read returns the token in the file or, if the file is unreadable or empty, the last token that
// the file contained.
func (t *tokens) read() string {
	text, err := textfile.ReadFile(t.path)
	token := strings.TrimSpace(string(text))
	if err == nil && token == "" {
		err = errors.New("the file is empty")
	}
	if err != nil {
		t.warn("cannot use the Consul token file; still using the previous token", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && token != t.token {
		if t.accepted {
			t.previous = t.token
		}
		t.token = token
		t.accepted = false
		t.warning = ""
	}
	return t.token
}

// isNew reports whether Consul has accepted the current token, and that token differs from the
// argument.
func (t *tokens) isNew(token string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.accepted && t.token != token
}

func (t *tokens) noteAccepted(token string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.accepted = t.accepted || token == t.token
}

func (t *tokens) warn(message string, err error) {
	t.mu.Lock()
	said := t.warning == message && time.Since(t.warnedAt) < problem.RepeatEvery
	if !said {
		t.warning = message
		t.warnedAt = time.Now()
	}
	t.mu.Unlock()
	if !said {
		remedy := problem.TokenFileInvalid.Recent()
		t.log.Warn(message, slog.String("file", t.path), slog.Any("err", err), remedy) //nolint:sloglint // all callers pass constants
	}
}

// refusalBytes limits how much of a response is read to check whether it rejects the token.
const refusalBytes = 16 << 10

// refusesToken reports whether a response says that the request was rejected for lack of
// permission. It reads the body and then restores the body, so that the caller can read it again.
func refusesToken(resp *http.Response) bool {
	if resp.StatusCode != http.StatusForbidden && resp.StatusCode != http.StatusConflict { // transactions fail with 409
		return false
	}
	said, err := io.ReadAll(io.LimitReader(resp.Body, refusalBytes))
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(said), resp.Body), resp.Body}
	return err == nil && isDenial(string(said))
}
