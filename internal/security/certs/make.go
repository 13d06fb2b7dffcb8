package certs

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/sys/atomicfile"
	"github.com/quern-io/quern/internal/text/textfile"
)

const (
	domain = "quern.internal"
	// backdated is how far in the past the validity of a new certificate starts. Certificates are
	// backdated because the clocks of other machines may be behind.
	backdated = 24 * time.Hour
)

// NodeName returns the DNS name in the certificates of a cluster's nodes. An empty cluster name
// stands for a standalone node.
func NodeName(cluster string) string {
	if cluster == "" {
		return "node." + domain
	}
	return "node." + cluster + "." + domain
}

// Pair is a certificate with its key.
type Pair struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewAuthority creates a certificate authority that is valid for the given duration.
func NewAuthority(name string, valid time.Duration) (*Pair, error) {
	return newPair(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}, valid, nil)
}

// Node issues a certificate for a node that is reachable at the given host names or IP addresses.
// The certificate is also valid for client authentication, because nodes connect to each other.
func (p *Pair) Node(cluster string, hosts []string, valid time.Duration) (*Pair, error) {
	t := &x509.Certificate{
		Subject: pkix.Name{CommonName: NodeName(cluster)}, DNSNames: []string{NodeName(cluster)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			t.IPAddresses = append(t.IPAddresses, ip)
		} else {
			t.DNSNames = append(t.DNSNames, host)
		}
	}
	return newPair(t, valid, p)
}

// Client issues a client certificate.
func (p *Pair) Client(name string, valid time.Duration) (*Pair, error) {
	return newPair(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, valid, p)
}

// newPair creates a key and a certificate that is signed by the given authority. If the authority
// is nil, the certificate is self-signed.
func newPair(t *x509.Certificate, valid time.Duration, by *Pair) (*Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("certs: generate a key: %w", err)
	}
	now := time.Now()
	t.NotBefore, t.NotAfter = now.Add(-backdated), now.Add(valid)
	if !t.IsCA {
		t.KeyUsage = x509.KeyUsageDigitalSignature
	}
	if by == nil {
		by = &Pair{t, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, t, by.cert, key.Public(), by.key)
	if err != nil {
		return nil, fmt.Errorf("certs: sign: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("certs: sign: %w", err)
	}
	return &Pair{cert, key}, nil
}

// Until returns the time at which the certificate expires.
func (p *Pair) Until() time.Time { return p.cert.NotAfter }

// PEM returns the certificate, without its key.
func (p *Pair) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.cert.Raw})
}

// ReadNodeName returns the [NodeName] for which the certificate in a file is valid.
func ReadNodeName(path string) (string, error) {
	text, err := textfile.ReadFile(path)
	if err != nil {
		return "", err
	}
	chain, err := parseAuthorities([]string{path}, [][]byte{text})
	if err != nil {
		return "", err
	}
	for _, name := range chain[0].DNSNames {
		if strings.HasPrefix(name, "node.") && strings.HasSuffix(name, "."+domain) {
			return name, nil
		}
	}
	return "", fmt.Errorf("%s: the certificate has no name such as %s", path, NodeName("CLUSTER"))
}

// Read reads a pair that Write has written.
func Read(dir, name string) (*Pair, error) {
	certText, certErr := textfile.ReadFile(certPath(dir, name))
	keyText, keyErr := textfile.ReadFile(keyPath(dir, name))
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, err
	}
	both, err := parsePair([]string{certPath(dir, name), keyPath(dir, name)}, [][]byte{certText, keyText})
	if err != nil {
		return nil, err
	}
	key, ok := both.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("%s: not an ECDSA key", keyPath(dir, name))
	}
	return &Pair{both.Leaf, key}, nil
}

func certPath(dir, name string) string { return filepath.Join(dir, name+".crt") }
func keyPath(dir, name string) string  { return filepath.Join(dir, name+".key") }

// ErrExists is wrapped by the error of a Write that would have replaced a file.
var ErrExists = fs.ErrExist

// Write writes NAME.crt and NAME.key into dir, creating the directory if necessary. Existing files
// are overwritten only if the argument replace is true. Each file appears atomically, and the key
// appears first.
func (p *Pair) Write(dir, name string, replace bool) error {
	der, err := x509.MarshalPKCS8PrivateKey(p.key)
	if err != nil {
		return fmt.Errorf("certs: encode a key: %w", err)
	}
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	key, cert := keyPath(dir, name), certPath(dir, name)
	if err := writeFile(key, "PRIVATE KEY", der, 0o600, replace); err != nil {
		return err
	}
	if err := writeFile(cert, "CERTIFICATE", p.cert.Raw, 0o644, replace); err != nil {
		if !replace {
			err = errors.Join(err, os.Remove(key))
		}
		return err
	}
	return nil
}

// writeFile writes a PEM file atomically.
func writeFile(path, kind string, der []byte, mode fs.FileMode, replace bool) error {
	file := atomicfile.Local{Path: path, Perm: 0o600, Exclusive: !replace}
	err := file.Write(func(f *os.File) error {
		return errors.Join(pem.Encode(f, &pem.Block{Type: kind, Bytes: der}), f.Chmod(mode))
	})
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s: %w", path, ErrExists)
	}
	return err
}
