package certs

import (
	"crypto/tls"
	"crypto/x509"
	"runtime"
	"time"
	"weak"
)

// trackedConn is an open connection whose peer has presented a certificate.
type trackedConn struct {
	conn  weak.Pointer[tls.Conn]
	peer  []*x509.Certificate
	began time.Time
	// checked is the material against which the peer was last verified, or nil. Only closeUntrusted uses it.
	checked *material
}

// Track makes [Source.Watch] close a connection once the authority of its peer's certificate is no longer
// trusted. The connection must have completed its handshake. Track does not keep it in memory.
func (s *Source) Track(c *tls.Conn) {
	peer := c.ConnectionState().PeerCertificates
	if len(peer) == 0 {
		return
	}
	tracked := &trackedConn{conn: weak.Make(c), peer: peer, began: time.Now()}
	s.conns.Store(tracked, nil)
	runtime.AddCleanup(c, func(tracked *trackedConn) { s.conns.Delete(tracked) }, tracked)
}

// closeUntrusted closes the tracked connections whose peers the given material does not trust, and returns their
// number. It verifies a certificate for the time of its handshake, so an expiry closes nothing.
func (s *Source) closeUntrusted(m *material) (closed int) {
	for key := range s.conns.Range {
		tracked, _ := key.(*trackedConn)
		if tracked.checked == m {
			continue
		}
		tracked.checked = m
		_, err := tracked.peer[0].Verify(x509.VerifyOptions{
			Roots: m.pool, Intermediates: poolOf(tracked.peer[1:]),
			CurrentTime: tracked.began, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
		})
		if err == nil {
			continue
		}
		// Closing the TLS connection itself would wait for the peer to read an alert.
		if c := tracked.conn.Value(); c != nil && c.NetConn().Close() == nil {
			closed++
		}
	}
	return closed
}
