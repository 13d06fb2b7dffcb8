package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/text/textfile"
	"github.com/quern-io/quern/internal/wire"
)

// TokenFile returns a function for Options.Token that reads the token from a file. It trims
// leading and trailing white space.
func TokenFile(path string) func() (string, error) {
	return func() (string, error) {
		text, err := textfile.ReadFile(path)
		if err == nil {
			text, err = textfile.UTF8(text)
		}
		if err != nil {
			return "", fmt.Errorf("client: token file: %w", err)
		}
		return strings.TrimSpace(string(text)), nil
	}
}

// tokenEvery is how often the client calls Options.Token.
const tokenEvery = time.Second

// tokens caches the client's token.
type tokens struct {
	ask func() (string, error) // Options.Token; nil if there is no token
	// sending is a mutex that prevents an older token from being sent after a newer one.
	sending sync.Mutex

	mu    sync.Mutex // guards the fields below
	last  string
	asked time.Time
}

// get returns the current token, or an empty string if the client has none. If fetching a new
// token fails, get returns the previous token.
func (t *tokens) get() (string, error) {
	if t.ask == nil {
		return "", nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); t.last == "" || now.Sub(t.asked) >= tokenEvery {
		token, err := t.ask()
		if err == nil {
			err = checkToken(token)
		}
		if err != nil && t.last == "" {
			return "", failure.Wrap(err, failure.Unauthenticated, "cannot get a token: %v", err)
		}
		if err == nil {
			t.last = token
		}
		t.asked = now
	}
	return t.last, nil
}

// checkToken validates a token. The errors of checkToken never include the token.
func checkToken(token string) error {
	for _, c := range []byte(token) {
		if c <= ' ' || c > '~' {
			return errors.New("the token must be printable ASCII without spaces")
		}
	}
	if token == "" {
		return errors.New("the token is empty")
	}
	return nil
}

// checkPlaintext closes conn and returns an error if the token could be intercepted on that
// connection.
func (o Options) checkPlaintext(conn net.Conn) error {
	if o.Token == nil || o.PlaintextToken || o.TLS != nil {
		return nil
	}
	if to, ok := conn.RemoteAddr().(*net.TCPAddr); ok && !to.IP.IsLoopback() {
		_ = conn.Close()
		return failure.New(failure.Unauthenticated, "refusing to send the token to %s in plain text; use TLS, or allow it with Options.PlaintextToken (--plaintext-token)", to)
	}
	return nil
}

// callToken sends the token with each gRPC call. It implements credentials.PerRPCCredentials.
type callToken struct{ *tokens }

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (t callToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := t.get()
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return nil, wire.Status(e).Err()
	}
	return map[string]string{wire.HeaderAuthorization: "Bearer " + token}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials. It returns false, because
// checkPlaintext decides whether the token may be sent without TLS.
func (callToken) RequireTransportSecurity() bool { return false }

// sendToken sends the client's token on this stream if the token has changed. A new token is sent
// on all other streams as well, because the old token may soon be revoked.
func (st *stream) sendToken() {
	e := st.engine
	e.tokens.sending.Lock()
	defer e.tokens.sending.Unlock()
	token, err := e.tokens.get()
	if err != nil || token == "" {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if token == st.token {
		return
	}
	for _, to := range append([]*stream{st}, e.streams...) { // a new stream is not in e.streams yet
		if to != nil && to.token != token {
			to.token = token
			to.headRoom()
			to.out.head = wire.AppendToken(to.out.head, token)
			to.wakeWriter()
		}
	}
}
