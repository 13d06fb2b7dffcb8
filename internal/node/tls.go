package node

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/quern-io/quern/internal/security/certs"
)

// validateTLS checks that the TLS settings are consistent.
func (c Config) validateTLS() error {
	switch {
	case c.TLSCert != "" && c.TLSKey == "":
		return fmt.Errorf("certificate %s needs a private key: set TLSKey (--tls-key)", c.TLSCert)
	case c.TLSCert == "" && c.TLSKey != "":
		return fmt.Errorf("private key %s needs a certificate: set TLSCert (--tls-cert)", c.TLSKey)
	case c.TLSCert == "" && c.TLSCA != "":
		return fmt.Errorf("certificate authority file %s has no effect without a certificate: set TLSCert and TLSKey (--tls-cert, --tls-key)", c.TLSCA)
	case c.TLSCert == "" && c.AllowPlaintext:
		return errors.New("allowing plaintext has no effect without a certificate: set TLSCert and TLSKey (--tls-cert, --tls-key)")
	case c.TLSCert != "" && c.TLSCA == "" && c.clustered():
		return errors.New("cluster nodes need a certificate authority to authenticate each other: set TLSCA (--tls-ca)")
	default:
		return nil
	}
}

// openCertificates loads the node's certificates. It returns nil if TLS is not configured.
func (c Config) openCertificates() (*certs.Source, error) {
	if c.TLSCert == "" {
		return nil, nil
	}
	name := ""
	if c.clustered() {
		name = certs.NodeName(c.Cluster)
	}
	s, err := certs.Open(certs.Files{Cert: c.TLSCert, Key: c.TLSKey, CA: c.TLSCA}, name, c.Logger, c.Metrics)
	if errors.Is(err, fs.ErrNotExist) && c.Credentials != "" {
		return nil, fmt.Errorf(`%w: --credentials must be the directory "node" from "quern credentials": %w`, ErrConfig, err)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: TLS: %w", ErrConfig, err)
	}
	return s, nil
}
