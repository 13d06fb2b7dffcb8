package client

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
)

// reaching is a fake connection with a given remote address.
type reaching struct {
	net.Conn

	to     net.Addr
	closed bool
}

func (c *reaching) RemoteAddr() net.Addr { return c.to }

func (c *reaching) Close() error {
	c.closed = true
	return nil
}

// TestPlaintextKeepsTheToken checks that the token is sent in plain text only to this machine,
// unless Options.PlaintextToken is set.
func TestPlaintextKeepsTheToken(t *testing.T) {
	t.Parallel()
	token := func() (string, error) { return "secret", nil }
	for _, tt := range []struct {
		options Options
		to      string
		refused bool
	}{
		{Options{Token: token}, "127.0.0.1:7411", false},
		{Options{Token: token}, "[::1]:7411", false},
		{Options{Token: token}, "192.0.2.1:7411", true},
		{Options{Token: token, PlaintextToken: true}, "192.0.2.1:7411", false},
		{Options{Token: token, TLS: new(tls.Config)}, "192.0.2.1:7411", false},
		{Options{}, "192.0.2.1:7411", false},
	} {
		to, err := net.ResolveTCPAddr("tcp", tt.to)
		if err != nil {
			t.Fatal(err)
		}
		c := &reaching{to: to}
		err = tt.options.checkPlaintext(c)
		if (err != nil) != tt.refused || c.closed != tt.refused || err != nil && !strings.Contains(err.Error(), "refusing to send the token to 192.0.2.1:7411 in plain text") {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}
