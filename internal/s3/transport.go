package s3

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"
)

// stallTimeout is how long a connection may transfer nothing. A request as a whole has no time
// limit, because objects can be large and networks slow.
const stallTimeout = time.Minute

// DialFunc opens a TCP connection.
type DialFunc func(ctx context.Context, addr string) (net.Conn, error)

func newTransport(dial DialFunc) (*http.Transport, error) {
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, IdleConnTimeout: stallTimeout / 4, DisableCompression: true,
		TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12},
	}
	if dial == nil {
		dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return (&net.Dialer{Timeout: stallTimeout / 4}).DialContext(ctx, "tcp", addr)
		}
	}
	t.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
		c, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return impatientConn{c}, nil
	}
	if path := variable("AWS_CA_BUNDLE"); path != "" {
		pem, err := os.ReadFile(path) //nolint:gosec // the operator chose the path
		if err != nil {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		t.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %s contains no PEM certificate", path)
		}
	}
	return t, nil
}

// impatientConn fails after stallTimeout without a read or a write. A write also extends the
// deadline of a pending read, because the transport waits for the response during an upload.
type impatientConn struct{ net.Conn }

func (c impatientConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // if this fails, so does the read
	return c.Conn.Read(p)
}

func (c impatientConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // if this fails, so does the write
	return c.Conn.Write(p)
}
