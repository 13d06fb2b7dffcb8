package s3

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"
)

// stallTimeout is how long a connection may transfer nothing. A request as a whole has no time
// limit, because objects can be large and networks slow.
const stallTimeout = time.Minute

// DialFunc opens a TCP connection.
type DialFunc func(ctx context.Context, addr string) (net.Conn, error)

func newTransport(dial DialFunc, caBundle string) (*http.Transport, error) {
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, IdleConnTimeout: stallTimeout / 4, DisableCompression: true,
		TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12},
		// The log is read with this many requests at a time.
		MaxIdleConnsPerHost: 32,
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
	if caBundle != "" {
		pem, err := os.ReadFile(caBundle)
		if err != nil {
			return nil, fmt.Errorf("ca_bundle or AWS_CA_BUNDLE: %w", err)
		}
		t.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("ca_bundle or AWS_CA_BUNDLE: %s contains no PEM certificate", caBundle)
		}
	}
	return t, nil
}

// pathTransport supports an endpoint with a path, which the client library does not. It prepends the
// path to each signed request, and signs the request again. Requests for credentials are not signed.
type pathTransport struct {
	bucket *Bucket
	keys   *credentials.Credentials
}

func (t pathTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	b := t.bucket
	if b.at.endpoint.Path == "" || !isSigned(r) {
		return b.transport.RoundTrip(r)
	}
	key, err := t.keys.GetWithContext(&credentials.CredContext{Client: &http.Client{Transport: b.transport}, Context: r.Context()})
	if err != nil {
		return nil, err
	}
	r = r.Clone(r.Context())
	r.URL.Path = b.at.endpoint.Path + r.URL.Path
	r.URL.RawPath = s3utils.EncodePath(r.URL.Path)
	r.Header.Del("X-Amz-Security-Token")
	return b.transport.RoundTrip(signer.SignV4(*r, key.AccessKeyID, key.SecretAccessKey, key.SessionToken, b.at.region))
}

func isSigned(r *http.Request) bool { return strings.HasPrefix(r.Header.Get("Authorization"), "AWS4-") }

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
