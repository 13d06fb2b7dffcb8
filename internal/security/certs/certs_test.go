package certs_test

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

const year = 365 * 24 * time.Hour

func authority(t *testing.T, valid time.Duration) *certs.Pair {
	t.Helper()
	ca, err := certs.NewAuthority("test authority", valid)
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// write writes a node's certificate, the node's key and the authority's certificate into
// dir, replacing any existing files.
func write(t *testing.T, dir string, ca *certs.Pair, valid time.Duration, hosts ...string) certs.Files {
	t.Helper()
	node, err := ca.Node("shop", hosts, valid)
	if err = errors.Join(err, ca.Write(dir, "ca", true), node.Write(dir, "node", true)); err != nil {
		t.Fatal(err)
	}
	return files(dir)
}

func files(dir string) certs.Files {
	return certs.Files{Cert: filepath.Join(dir, "node.crt"), Key: filepath.Join(dir, "node.key"), CA: filepath.Join(dir, "ca.crt")}
}

func load(t *testing.T, f certs.Files) *certs.Source {
	t.Helper()
	s, err := certs.Load(f)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// connect opens a TLS connection between a client and a server, each with its own Source, and
// reads one byte from the server.
func connect(t *testing.T, server, client *certs.Source, host string) (*tls.Conn, error) {
	t.Helper()
	here, there := net.Pipe()
	secured := tls.Server(there, server.Server("p"))
	var serving sync.WaitGroup
	serving.Go(func() {
		if secured.HandshakeContext(t.Context()) == nil {
			_, _ = secured.Write([]byte("x"))
		}
		_ = there.Close()
	})
	defer serving.Wait()
	defer here.Close()
	c, err := certs.Handshake(t.Context(), here, client.Client(), host, "p")
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	return c, err
}

// serial returns the serial number of the certificate that a server currently presents.
func serial(t *testing.T, s *certs.Source) string {
	t.Helper()
	c, err := connect(t, s, s, certs.NodeName("shop"))
	if err != nil {
		t.Fatal(err)
	}
	return c.ConnectionState().PeerCertificates[0].SerialNumber.String()
}

type logged struct {
	mu   sync.Mutex
	text bytes.Buffer // guarded by mu
}

func (l *logged) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// take returns what was logged since the last call.
func (l *logged) take() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.text.Reset()
	return l.text.String()
}

// open opens a Source as a node does, and closes the Source when the test ends.
func open(t *testing.T, f certs.Files, set *metrics.Set) (*certs.Source, *logged) {
	t.Helper()
	log := new(logged)
	s, err := certs.Open(f, certs.NodeName("shop"), slog.New(slog.NewTextHandler(log, nil)), set)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s, log
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	text, err := os.ReadFile(from)
	if err == nil {
		err = os.WriteFile(to, text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestPairReplacedInSteps replaces the key and the certificate one after the other, with a long
// pause in between.
func TestPairReplacedInSteps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir, next := t.TempDir(), t.TempDir()
		ca := authority(t, 10*year)
		s, log := open(t, write(t, dir, ca, year), metrics.NewSet())
		write(t, next, ca, year)
		first := serial(t, s)

		copyFile(t, filepath.Join(next, "node.key"), filepath.Join(dir, "node.key"))
		bubble.Pass(1500 * time.Millisecond)
		if text := log.take(); text != "" {
			t.Errorf("a pair that is being replaced is no reason to log: %s", text)
		}
		bubble.Pass(time.Minute)
		if text := log.take(); strings.Count(text, "WARN") != 1 || !strings.Contains(text, "private key does not match public key") {
			t.Errorf("a pair that does not match for a minute was logged as %q", text)
		}
		if serial(t, s) != first {
			t.Error("the pair was given up before the new one matched")
		}
		copyFile(t, filepath.Join(next, "node.crt"), filepath.Join(dir, "node.crt"))
		bubble.Pass(2 * time.Second)
		if text := log.take(); serial(t, s) == first || !strings.Contains(text, "certificates reloaded") {
			t.Errorf("the new pair is not in use: %q", text)
		}
	})
}

// TestFilesBehindLinks swaps a symbolic link in the files' paths, as Kubernetes does.
func TestFilesBehindLinks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		write(t, filepath.Join(dir, "1"), authority(t, 10*year), year)
		link := func(to string) {
			if err := errors.Join(os.Symlink(to, filepath.Join(dir, "new")), os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, "now"))); err != nil {
				t.Fatal(err)
			}
		}
		link("1")
		s := load(t, files(filepath.Join(dir, "now")))
		first := serial(t, s)
		write(t, filepath.Join(dir, "2"), authority(t, 10*year), year)
		link("2")
		bubble.Pass(2 * time.Second)
		if serial(t, s) == first { // connecting also requires the new certificate authority
			t.Error("the files behind the new link are not in use")
		}
	})
}

func TestBrokenFilesChangeNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := write(t, t.TempDir(), authority(t, 10*year), year)
		s, log := open(t, f, metrics.NewSet())
		first := serial(t, s)
		for path, says := range map[string]string{f.Cert: "failed to find any PEM data", f.CA: "no PEM certificate found", f.Key: "no such file"} {
			sound, err := os.ReadFile(path)
			if err == nil {
				err = os.WriteFile(path, []byte("half a fi"), 0o600)
			}
			if err == nil && path == f.Key {
				err = os.Remove(path)
			}
			if err != nil {
				t.Fatal(err)
			}
			bubble.Pass(5 * time.Second)
			if text := log.take(); strings.Count(text, "WARN") != 1 || !strings.Contains(text, says) || !strings.Contains(text, path) {
				t.Errorf("%s: logged %q", path, text)
			}
			if serial(t, s) != first {
				t.Errorf("%s: the certificate has changed", path)
			}
			if err := os.WriteFile(path, sound, 0o600); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(5 * time.Second)
		}
		if text := log.take(); strings.Contains(text, "WARN") {
			t.Errorf("sound files were logged as %q", text)
		}
	})
}

func TestWhatEndsIsAnnounced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		for _, tt := range []struct {
			valid, remaining time.Duration
			says             string
		}{
			{300 * day, 31 * day, ""},
			{3 * day, 3 * day, ""},
			{3 * day, day / 2, "level=WARN msg=\"TLS certificate expires soon: replace its file\" file=certificate"},
			{300 * day, 29 * day, "level=WARN msg=\"TLS certificate expires soon: replace its file\" file=certificate"},
			{time.Minute, -time.Minute, "level=ERROR msg=\"TLS certificate has expired: replace its file\" file=certificate"},
		} {
			f := write(t, t.TempDir(), authority(t, 2*year), tt.valid)
			bubble.Pass(tt.valid - tt.remaining)
			set := metrics.NewSet()
			s, log := open(t, f, set)
			bubble.Pass(time.Millisecond)
			s.Close() // if the Source stayed open, it would poll its files once per simulated second of the next test case
			if text := log.take(); (text == "") != (tt.says == "") || !strings.Contains(text, tt.says) || strings.Contains(text, "file=authority") {
				t.Errorf("%v before the end: %q", tt.remaining, text)
			}
			var page bytes.Buffer
			set.WritePrometheus(&page)
			_, value, _ := strings.Cut(page.String(), `quern_tls_remaining_seconds{file="certificate"} `)
			if seconds, err := strconv.ParseFloat(strings.TrimSpace(value), 64); err != nil || math.Abs(seconds-tt.remaining.Seconds()) > 2 {
				t.Errorf("%v are left, and the metrics say %s", tt.remaining, &page)
			}
		}
	})
}

// TestShortCertificateIsAnnounced checks that the first expiry warning is logged as soon as it is
// due, although later warnings are logged only once a day.
func TestShortCertificateIsAnnounced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, log := open(t, write(t, t.TempDir(), authority(t, year), 9*time.Hour), metrics.NewSet())
		bubble.Pass(time.Minute)
		if text := log.take(); text != "" {
			t.Errorf("a new certificate: %q", text)
		}
		bubble.Pass(time.Hour) // the certificate is backdated by a day, so the last quarter of its lifetime begins after 45 minutes
		if text := log.take(); strings.Count(text, "expires soon") != 1 {
			t.Errorf("in its last quarter: %q", text)
		}
	})
}

// TestNodeNameMustBeExact checks that a node rejects a wildcard certificate. TLS would match the
// wildcard to the node's name, but other nodes require the exact name.
func TestNodeNameMustBeExact(t *testing.T) {
	t.Parallel()
	f := write(t, t.TempDir(), authority(t, year), year, "*.bar.quern.internal")
	s, err := certs.Open(f, certs.NodeName("bar"), slog.New(slog.DiscardHandler), metrics.NewSet())
	s.Close()
	if err == nil || !strings.Contains(err.Error(), "wildcard") {
		t.Errorf("got %v", err)
	}
}

// TestHandshakesSayWhatIsWrong checks that the error of a failed handshake explains the cause.
func TestHandshakesSayWhatIsWrong(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca, other := authority(t, 10*year), authority(t, 10*year)
		sound := load(t, write(t, t.TempDir(), ca, year, "db.example", "10.0.0.3"))
		stranger := load(t, write(t, t.TempDir(), other, year))
		short := load(t, write(t, t.TempDir(), ca, time.Hour))
		mixed := write(t, t.TempDir(), other, year) // trusts the right authority, but presents a certificate from the wrong authority
		caFile := write(t, t.TempDir(), ca, year).CA
		mixed.CA = caFile
		bubble.Pass(2 * time.Hour)
		for _, tt := range []struct {
			name           string
			server, client *certs.Source
			host, says     string
		}{
			{"right", sound, sound, "db.example", ""},
			{"right address", sound, sound, "10.0.0.3", ""},
			{"another name", sound, sound, "cache.example", "is for node.shop.quern.internal, db.example, 10.0.0.3, not for cache.example"},
			{"another address", sound, sound, "10.0.0.4", "not for 10.0.0.4"},
			{"no name", sound, sound, "", "no server name"},
			{"another authority", stranger, sound, certs.NodeName("shop"), "signed by test authority, which is not a trusted certificate authority"},
			{"ended", short, sound, certs.NodeName("shop"), "expired at 2000-01-01T01:00:00Z; this machine's clock reads 2000-01-01T02:00"},
			{"client's ended", sound, short, certs.NodeName("shop"), "the other end refused the connection: tls: expired certificate"},
			{"client's of another authority", sound, load(t, mixed), certs.NodeName("shop"), "the other end refused the connection: tls: unknown certificate authority"},
		} {
			_, err := connect(t, tt.server, tt.client, tt.host)
			if err = certs.Explain(err); (err == nil) != (tt.says == "") || err != nil && !strings.Contains(err.Error(), tt.says) {
				t.Errorf("%s: %v", tt.name, err)
			}
		}
	})
}

func TestEarlyCertificate(t *testing.T) {
	t.Parallel()
	f := write(t, t.TempDir(), authority(t, 10*year), year) // valid from the real current time
	synctest.Test(t, func(t *testing.T) {                   // the synctest bubble's clock is decades behind the real clock
		s, log := open(t, f, metrics.NewSet())
		bubble.Pass(time.Second)
		if text := log.take(); !strings.Contains(text, "check the clock") {
			t.Errorf("logged %q", text)
		}
		if _, err := connect(t, s, s, certs.NodeName("shop")); err == nil || !strings.Contains(err.Error(), "is not valid before") {
			t.Errorf("%v", err)
		}
	})
}

// TestNodesKeepWhatOthersTake checks that a node keeps its current certificate if other nodes
// would reject the new certificate.
func TestNodesKeepWhatOthersTake(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		f := write(t, dir, authority(t, 10*year), year)
		if _, err := certs.Open(f, certs.NodeName("bar"), nil, nil); err == nil || !strings.Contains(err.Error(), "is for node.shop.quern.internal, not for node.bar.quern.internal") {
			t.Errorf("%v", err)
		}
		s, log := open(t, f, metrics.NewSet())
		first, other := serial(t, s), t.TempDir()
		next := write(t, other, authority(t, 10*year), year)
		copyFile(t, next.Key, f.Key)
		copyFile(t, next.Cert, f.Cert)
		bubble.Pass(5 * time.Second)
		if text := log.take(); serial(t, s) != first || strings.Count(text, "other nodes would refuse the certificate") != 1 {
			t.Errorf("a certificate of a strange authority: %q", text)
		}
		copyFile(t, next.CA, f.CA)
		bubble.Pass(5 * time.Second)
		if serial(t, s) == first {
			t.Error("the certificate is not in use when its authority has come, too")
		}
	})
}

func TestPlainText(t *testing.T) {
	t.Parallel()
	s := load(t, write(t, t.TempDir(), authority(t, year), year))
	here, there := net.Pipe()
	var serving sync.WaitGroup
	serving.Go(func() {
		_, _ = there.Read(make([]byte, 4096))
		_, _ = there.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
		_ = there.Close()
	})
	defer serving.Wait()
	if _, err := certs.Handshake(t.Context(), here, s.Client(), "h"); !errors.Is(err, certs.ErrPlain) {
		t.Errorf("%v", err)
	}
}

func TestLoadRefuses(t *testing.T) {
	t.Parallel()
	f := write(t, t.TempDir(), authority(t, year), year)
	for _, tt := range []struct {
		files certs.Files
		says  string
	}{
		{certs.Files{Cert: f.Cert}, "has no key"},
		{certs.Files{Key: f.Key}, "has no certificate"},
		{certs.Files{Cert: f.CA, Key: f.Key}, "does not match"},
		{certs.Files{Cert: f.Cert, Key: f.Key, CA: f.Key}, "no PEM certificate found"},
		{certs.Files{CA: "/nowhere"}, "/nowhere"},
	} {
		if _, err := certs.Load(tt.files); err == nil || !strings.Contains(err.Error(), tt.says) {
			t.Errorf("%+v: %v", tt.files, err)
		}
	}
}

func TestKeysAreNotReplaced(t *testing.T) {
	t.Parallel()
	dir, ca := t.TempDir(), authority(t, year)
	if err := ca.Write(dir, "ca", false); err != nil {
		t.Fatal(err)
	}
	before, _ := os.ReadFile(filepath.Join(dir, "ca.key"))
	if err := authority(t, year).Write(dir, "ca", false); !errors.Is(err, certs.ErrExists) {
		t.Errorf("%v", err)
	}
	if after, _ := os.ReadFile(filepath.Join(dir, "ca.key")); !bytes.Equal(before, after) {
		t.Error("the key was replaced")
	}
	if err := os.Remove(filepath.Join(dir, "ca.key")); err != nil {
		t.Fatal(err)
	}
	if err := ca.Write(dir, "ca", false); !errors.Is(err, certs.ErrExists) {
		t.Errorf("%v", err)
	}
	if remaining, _ := filepath.Glob(filepath.Join(dir, "*")); len(remaining) != 1 {
		t.Errorf("left: %v", remaining)
	}
	if err := ca.Write(dir, "ca", true); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(filepath.Join(dir, "ca.key")); err != nil || info.Mode() != fs.FileMode(0o600) {
		t.Errorf("%v, %v", info, err)
	}
	if again, err := certs.Read(dir, "ca"); err != nil || !again.Until().Equal(ca.Until()) {
		t.Errorf("%v", err)
	}
}
