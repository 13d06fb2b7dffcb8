package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"time"
)

// ErrPlain is wrapped by the error of a handshake with a peer that appears to accept only plain
// text.
var ErrPlain = errors.New("the other end does not speak TLS")

// ErrRefused is wrapped by the error of a connection that the peer has refused, usually because of
// this side's certificate.
var ErrRefused = errors.New("the other end refused the connection")

// Explain rewords the error of a handshake, or of the first read after a handshake, so that an
// operator can fix the cause. Explain returns other errors unchanged.
func Explain(err error) error {
	if wrong, ok := errors.AsType[x509.CertificateInvalidError](err); ok && wrong.Reason == x509.Expired {
		return fmt.Errorf("the certificate of %w", &validityError{wrong.Cert, time.Now()})
	}
	if wrong, ok := errors.AsType[x509.HostnameError](err); ok {
		return fmt.Errorf("the certificate is for %s, not for %s: %w", nameList(wrong.Certificate), wrong.Host, err)
	}
	if wrong, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("the certificate of %s was signed by %s, which is not a trusted certificate authority: %w",
			nameList(wrong.Cert), wrong.Cert.Issuer.CommonName, err)
	}
	if refused, ok := errors.AsType[*net.OpError](err); ok && refused.Op == "remote error" {
		return fmt.Errorf("%w: %w", ErrRefused, refused.Err)
	}
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("%w: %w", ErrPlain, err)
	}
	return err
}

// validityError describes a certificate that has expired or is not valid yet.
type validityError struct {
	cert *x509.Certificate
	now  time.Time
}

func (e *validityError) Error() string {
	if e.now.Before(e.cert.NotBefore) {
		return fmt.Sprintf("%s is not valid before %s; this machine's clock reads %s", nameList(e.cert), stamp(e.cert.NotBefore), stamp(e.now))
	}
	return fmt.Sprintf("%s expired at %s; this machine's clock reads %s", nameList(e.cert), stamp(e.cert.NotAfter), stamp(e.now))
}

func stamp(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// nameList returns the names in a certificate, separated by commas.
func nameList(c *x509.Certificate) string {
	names := append([]string(nil), c.DNSNames...)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) == 0 {
		return c.Subject.CommonName
	}
	return strings.Join(names, ", ")
}
