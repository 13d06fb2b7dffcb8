package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
)

// TLSFiles returns a TLS configuration for [Options] that loads its certificates from PEM files,
// and reloads them when the files are replaced. The file ca holds the certificate authorities that
// sign the nodes' certificates; "system" or an empty string selects this machine's trusted
// authorities. The files cert and key hold the client's own certificate and private key, and must
// be either both set or both empty. TLSFiles returns an error if a file cannot be loaded.
func TLSFiles(ca, cert, key string) (*tls.Config, error) {
	files, err := certs.Load(certs.Files{Cert: cert, Key: key, CA: ca})
	if err != nil {
		return nil, fmt.Errorf("client: %w", err)
	}
	return files.Client(), nil
}

// dialFramed opens a connection for a framed (non-gRPC) stream, using TLS if it is configured.
func (c *Client) dialFramed(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := c.options.Dial(ctx, addr)
	if err != nil || c.options.TLS == nil {
		return conn, err
	}
	return c.secure(ctx, conn, addr, wire.ALPN, "h2")
}

// secure performs the TLS handshake with the node at addr.
func (c *Client) secure(ctx context.Context, conn net.Conn, addr string, protocols ...string) (*tls.Conn, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	secured, err := certs.Handshake(ctx, conn, c.options.TLS, host, protocols...)
	if err != nil {
		return nil, fmt.Errorf("TLS with %s: %w", addr, err)
	}
	return secured, nil
}

// speaksFrames reports whether the TLS handshake allows a framed stream. For plain text, or a
// proxy that negotiates no protocol, speaksFrames returns true, and the server's response to the
// preface then shows whether the server supports frames.
func speaksFrames(conn net.Conn) bool {
	secured, ok := conn.(*tls.Conn)
	return !ok || secured.ConnectionState().NegotiatedProtocol != "h2"
}

// refusedCertificate returns an explanation if err means that the node rejected this client's
// certificate, and nil otherwise. With TLS 1.3, a client learns of the rejection only on its first
// read.
func refusedCertificate(err error) error {
	if told := certs.Explain(err); errors.Is(told, certs.ErrRefused) {
		return told
	}
	return nil
}

// grpcCredentials applies the client's TLS configuration to gRPC connections.
type grpcCredentials struct {
	credentials.TransportCredentials

	client *Client
}

// credentials returns the transport credentials for gRPC connections.
func (c *Client) credentials() credentials.TransportCredentials {
	if c.options.TLS == nil {
		return insecure.NewCredentials()
	}
	return grpcCredentials{insecure.NewCredentials(), c}
}

// ClientHandshake implements credentials.TransportCredentials. authority is the host of
// the node's address.
func (g grpcCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	secured, err := g.client.secure(ctx, raw, authority, "h2")
	if err != nil {
		g.client.dials.note(err)
		return nil, nil, err
	}
	info := credentials.TLSInfo{
		State:         secured.ConnectionState(),
		SecurityLevel: credentials.PrivacyAndIntegrity,
	}
	return &grpcConn{Conn: secured, dials: &g.client.dials}, info, nil
}

// grpcConn records whether the node accepted the client's certificate and, if not, why. gRPC
// itself does not report why a certificate was rejected.
type grpcConn struct {
	*tls.Conn

	dials *dialErrors
	heard bool
}

// Read implements net.Conn.
func (c *grpcConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !c.heard {
		c.heard = true
		c.dials.note(certs.Explain(err))
	}
	return n, err
}

// Info implements credentials.TransportCredentials.
func (grpcCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

// Clone implements credentials.TransportCredentials.
func (g grpcCredentials) Clone() credentials.TransportCredentials { return g }
