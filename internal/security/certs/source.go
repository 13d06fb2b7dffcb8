package certs

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/text/textfile"
)

// pollEvery is the minimum interval between two reads of the files.
const pollEvery = time.Second

// System is the value of Files.CA that selects the system's certificate authorities.
const System = "system"

// Files holds the paths of PEM files.
type Files struct {
	// Cert contains a certificate and any intermediate certificates, and Key contains the
	// certificate's private key. Set both fields or neither.
	Cert, Key string
	// CA contains the trusted certificate authorities. If CA is empty or has the value [System],
	// the system's certificate authorities are trusted.
	CA string
}

// material is the last valid contents of the files. A material value is immutable.
type material struct {
	cert        *tls.Certificate // nil without Files.Cert
	authorities []*x509.Certificate
	pool        *x509.CertPool // nil for the system's certificate authorities
}

// Source provides the current contents of Files. It is safe for concurrent use.
type Source struct {
	now   atomic.Pointer[material]
	due   atomic.Int64 // when to poll next, in nanoseconds since Source.began
	began time.Time
	node  string   // see Open
	end   func()   // stops the goroutine that Open started
	conns sync.Map // the set of *trackedConn

	mu       sync.Mutex // guards the fields below
	pair     parsedFiles[*tls.Certificate]
	ca       parsedFiles[[]*x509.Certificate]
	rejected error // why the files' current contents are not in use, although each file is valid
}

// Load reads the files. Load fails if any file cannot be used, or if only one of Cert and Key is
// set.
func Load(f Files) (*Source, error) { return load(f, "") }

// Open is like Load, but for a node. Until Close is called, the Source logs certificate changes
// and problems, and exports metrics about the certificates. The argument node, if not empty, is
// the name for which other nodes will verify the certificate. A certificate that would fail that
// verification is rejected by this node, and does not replace the current certificate.
func Open(f Files, node string, log *slog.Logger, set *metrics.Set) (*Source, error) {
	s, err := load(f, node)
	if err != nil {
		return nil, err
	}
	s.register(set)
	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { s.Watch(ctx, log) })
	s.end = func() {
		cancel()
		watching.Wait()
	}
	return s, nil
}

// Close stops the reporting that Open started. Close does nothing if s is nil.
func (s *Source) Close() {
	if s != nil {
		s.end()
	}
}

func load(f Files, node string) (*Source, error) {
	switch {
	case f.Cert != "" && f.Key == "":
		return nil, fmt.Errorf("the certificate %s has no key", f.Cert)
	case f.Cert == "" && f.Key != "":
		return nil, fmt.Errorf("the key %s has no certificate", f.Key)
	}
	s := &Source{node: node, began: time.Now()}
	s.pair = parsedFiles[*tls.Certificate]{parse: parsePair}
	if f.Cert != "" {
		s.pair.paths = []string{f.Cert, f.Key}
	}
	s.ca = parsedFiles[[]*x509.Certificate]{parse: parseAuthorities}
	if f.CA != "" && f.CA != System {
		s.ca.paths = []string{f.CA}
	}
	if err := s.poll(); err != nil {
		return nil, err
	}
	return s, nil
}

// current returns the contents of the files as of at most one second ago.
func (s *Source) current() *material {
	now := int64(time.Since(s.began))
	if due := s.due.Load(); now >= due && s.due.CompareAndSwap(due, now+int64(pollEvery)) {
		_ = s.poll() // Watch logs the error
	}
	return s.now.Load()
}

// poll reads the files and returns any problems with them.
func (s *Source) poll() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.due.Store(int64(time.Since(s.began) + pollEvery))
	pair, ca := s.pair.poll(), s.ca.poll()
	if pair || ca || s.now.Load() == nil {
		m := &material{cert: s.pair.value, authorities: s.ca.value}
		if len(s.ca.paths) > 0 {
			m.pool = poolOf(m.authorities)
		}
		s.rejected = m.checkNodeName(s.node)
		if s.rejected == nil {
			s.now.Store(m)
		}
	}
	return errors.Join(s.pair.err, s.ca.err, s.rejected)
}

// checkNodeName returns an error if other nodes would reject the certificate for the given name,
// assuming that they trust the same certificate authorities. An empty name is not checked. The
// validity period is ignored, because this machine's clock may be wrong.
func (m *material) checkNodeName(name string) error {
	if name == "" || m.cert == nil {
		return nil
	}
	intermediates := x509.NewCertPool()
	for _, der := range m.cert.Certificate[1:] {
		if one, err := x509.ParseCertificate(der); err == nil {
			intermediates.AddCert(one)
		}
	}
	for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		_, err := m.cert.Leaf.Verify(x509.VerifyOptions{Roots: m.pool, Intermediates: intermediates, DNSName: name, KeyUsages: []x509.ExtKeyUsage{use}})
		if _, ok := errors.AsType[x509.HostnameError](err); ok {
			return fmt.Errorf(`other nodes would refuse the certificate: %w; pass this node's --cluster to "quern credentials" or "quern cert node"`, Explain(err))
		}
		if wrong, ok := errors.AsType[x509.CertificateInvalidError](err); err != nil && (!ok || wrong.Reason != x509.Expired) {
			return fmt.Errorf("other nodes would refuse the certificate: %w", Explain(err))
		}
	}
	// A node requires the exact name in its caller's certificate, so that another service's
	// wildcard certificate cannot act as a node.
	if !slices.Contains(m.cert.Leaf.DNSNames, name) {
		return fmt.Errorf("other nodes would refuse the certificate: it is for %s, and must have the exact DNS name %s, not a wildcard", nameList(m.cert.Leaf), name)
	}
	return nil
}

// parsedFiles is a value that is parsed from one or more files.
type parsedFiles[T any] struct {
	paths []string // if there are no paths, the field value stays zero
	parse func(paths []string, texts [][]byte) (T, error)
	texts [][]byte // the contents at the last read
	err   error    // the error for the contents at the last read
	value T        // parsed from the last valid contents
}

// poll reads the files, and reports whether the value has changed.
func (p *parsedFiles[T]) poll() bool {
	if len(p.paths) == 0 {
		return false
	}
	texts := make([][]byte, len(p.paths))
	for i, path := range p.paths {
		text, err := textfile.ReadFile(path)
		if err != nil {
			p.texts, p.err = nil, err
			return false
		}
		texts[i] = text
	}
	if slices.EqualFunc(texts, p.texts, bytes.Equal) {
		return false
	}
	p.texts = texts
	value, err := p.parse(p.paths, texts)
	p.err = err
	if err != nil {
		return false
	}
	p.value = value
	return true
}

func parsePair(paths []string, texts [][]byte) (*tls.Certificate, error) {
	pair, err := tls.X509KeyPair(texts[0], texts[1])
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %s", paths[0], paths[1], strings.TrimPrefix(err.Error(), "tls: "))
	}
	return &pair, nil
}

func parseAuthorities(paths []string, texts [][]byte) ([]*x509.Certificate, error) {
	var all []*x509.Certificate
	for block, rest := pem.Decode(texts[0]); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		one, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("CA file %s: %w", paths[0], err)
		}
		all = append(all, one)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("CA file %s: no PEM certificate found", paths[0])
	}
	return all, nil
}

func poolOf(all []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, one := range all {
		pool.AddCert(one)
	}
	return pool
}
