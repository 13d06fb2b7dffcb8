package certs

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"sync/atomic"
)

// Server returns the TLS configuration for a listener with the given protocols. A client
// certificate is optional, so that anyone can query the node's health, but a certificate that a
// client does present must be valid. Without Files.CA, no client certificate is requested.
//
// Session resumption is disabled, so every connection authenticates its client again.
func (s *Source) Server(protocols ...string) *tls.Config {
	type made struct {
		of     *material
		config *tls.Config
	}
	var last atomic.Pointer[made]
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		m := s.current()
		if l := last.Load(); l != nil && l.of == m {
			return l.config, nil
		}
		c := &tls.Config{
			MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{*m.cert}, NextProtos: protocols,
			SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
		}
		if m.pool != nil {
			c.ClientAuth, c.ClientCAs = tls.VerifyClientCertIfGiven, m.pool
		}
		last.Store(&made{m, c})
		return c, nil
	}}
}

// Client returns the TLS configuration for a client. Pass the configuration to [Handshake]. If the
// configuration is used in any other way, its ServerName must be a DNS name. Each connection uses
// the current contents of the files.
func (s *Source) Client() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, DynamicRecordSizingDisabled: true,
		// RootCAs cannot be changed when the files are reloaded. So the verification in package
		// tls is turned off, and s.verify does the same checks instead.
		InsecureSkipVerify: true, VerifyConnection: s.verify, //nolint:gosec // verify checks the certificate
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if cert := s.current().cert; cert != nil {
				return cert, nil
			}
			return new(tls.Certificate), nil // no certificate
		},
	}
}

var errNoName = errors.New("certs: no server name to verify the certificate against")

// verify checks that the peer's certificate is valid for cs.ServerName.
func (s *Source) verify(cs tls.ConnectionState) error {
	if cs.ServerName == "" { // with an empty name, Verify would accept a certificate for any name
		return errNoName
	}
	o := x509.VerifyOptions{Roots: s.current().pool, DNSName: cs.ServerName, Intermediates: poolOf(cs.PeerCertificates[1:])}
	_, err := cs.PeerCertificates[0].Verify(o)
	return err
}

// Handshake runs the client side of a TLS handshake on conn, offering the given protocols.
// Handshake verifies the certificate for config.ServerName, or for the given host if ServerName is
// empty. config.VerifyConnection receives the verified name in its argument, even if the name is
// an IP address. If the handshake fails, the connection is closed and the error explains the
// cause.
func Handshake(ctx context.Context, conn net.Conn, config *tls.Config, host string, protocols ...string) (*tls.Conn, error) {
	config = config.Clone()
	config.ServerName = cmp.Or(config.ServerName, host)
	if verify := config.VerifyConnection; verify != nil {
		config.VerifyConnection = func(cs tls.ConnectionState) error {
			cs.ServerName = config.ServerName
			return verify(cs)
		}
	}
	config.NextProtos = protocols
	secured := tls.Client(conn, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, Explain(err)
	}
	return secured, nil
}
