//go:build long

package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestProxies runs nginx and HAProxy with the configurations in deploy. Their callers never retry.
func TestProxies(t *testing.T) {
	if !clusterproc.Entered() {
		testservice.Impossible(t, "nginx and HAProxy", "their test needs network namespaces")
	}
	root := filepath.Join(nodeproc.Tools(), "proxies")
	if _, err := os.Stat(root); err != nil {
		testservice.Lacking(t, "nginx and HAProxy", "run make proxies to download them")
	}
	testservice.Used(t, "nginx and HAProxy", "Debian's builds")
	warmUp := "0s"
	s := &site{proxies: make(map[string]string)}
	s.testCluster = newTestCluster(t, setting{
		nodes: 3, replicated: true, consul: true, routed: true, args: []string{"--web", ":8080", "--http", ":7412", "--shards", "8"},
		program: func(_ int, args []string) *exec.Cmd {
			cmd := exec.Command(os.Args[0], args[1:]...)
			cmd.Env = append(clusterproc.Environ(), siteEnv+"="+warmUp)
			return cmd
		},
	})
	s.startProxies(root)

	for name := range s.proxies {
		s.leaveWhileWaiting(name)
		s.echoThroughSocket(name)
	}

	warmUp = "15s"
	s.underLoad("rollout", func() {
		for node := 1; node <= s.nodes; node++ {
			if code, err := s.cluster.Node(node).Stop(soon(t)); code != 0 || err != nil {
				t.Fatalf("n%d has stopped with %d, %v", node, code, err)
			}
			s.start(node)
			s.awaitResult(s.url(node, "7412", "/readyz"), nil)
		}
	})

	s.check(s.network.Cut(1, clusterproc.Everything))
	s.away = 1
	s.awaitResult(s.url(1, "8080", "/running"), syscall.ECONNREFUSED)
	s.settle()
	s.underLoad("cut", func() { hold(t, 3*time.Second) })
	s.check(s.network.Heal(1, clusterproc.Everything))
	s.awaitResult(s.url(1, "8080", "/running"), nil)
}

// A site is a cluster behind both proxies.
type site struct {
	*testCluster

	proxies map[string]string // their URLs, by name
}

func (s *site) host(node int) string {
	host, _, _ := net.SplitHostPort(s.network.Advertise(node))
	return host
}

func (s *site) url(node int, port, path string) string {
	return "http://" + net.JoinHostPort(s.host(node), port) + path
}

// nginxMain stands in for the main configuration of the system.
const nginxMain = `daemon off; master_process off; user root; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
include nginx.conf; }`

// startProxies changes only the addresses, the paths and the user of the shipped files.
func (s *site) startProxies(root string) {
	write := func(name string, text []byte) string {
		return testcert.Replace(s.t, filepath.Join(s.folder, name), text)
	}
	pair := testcert.New(s.t, "site").Issue(s.t, "127.0.0.1")
	pair.Write(s.t, s.folder, "site")
	write("site.pem", slices.Concat(pair.Cert, pair.Key))
	libraries, _ := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-*")) // the pattern is well-formed
	for file, args := range map[string][]string{
		"nginx.conf":  {"-p", s.folder, "-c", write("main.conf", []byte(nginxMain))},
		"haproxy.cfg": {"-n", "200", "-f", filepath.Join(s.folder, "haproxy.cfg")},
	} {
		shipped, err := os.ReadFile(filepath.Join("../../../deploy", file))
		s.check(err)
		addr := freeport.Addr(s.t)
		local := strings.NewReplacer("10.0.0.1", s.host(1), "10.0.0.2", s.host(2), "10.0.0.3", s.host(3),
			":443", addr, "443", addr, "/etc/quern", s.folder, "user haproxy", "", "group haproxy", "")
		write(file, []byte(local.Replace(string(shipped))))
		name, _, _ := strings.Cut(file, ".")
		cmd := exec.Command(filepath.Join(root, "usr/sbin", name), args...)
		cmd.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
		p, err := clusterproc.Start(s.network, 0, cmd, filepath.Join(s.folder, name+".log"))
		s.check(err)
		s.t.Cleanup(p.Kill)
		s.proxies[name] = "https://" + addr
		s.check(p.Until(soon(s.t), func() bool {
			_, err := fetch(s.t.Context(), http.MethodGet, s.proxies[name]+"/running")
			return err == nil
		}))
	}
}

var visitor = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 8}

// fetch returns the body of a response, and fails unless its status is 200.
func fetch(ctx context.Context, method, url string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader("{}"))
	if err != nil {
		return "", err
	}
	r.Header.Set("Content-Type", "application/json")
	response, err := visitor.RoundTrip(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", response.Status, body)
	}
	return strings.TrimSpace(string(body)), err
}

func (s *site) awaitResult(url string, want error) {
	poll.Within(s.t, patience, fmt.Sprint(url, " gives the error ", want), func() bool {
		_, err := fetch(s.t.Context(), http.MethodGet, url)
		return errors.Is(err, want)
	})
}

// put adds a letter, and reports whether the mailbox then has the given number.
func (s *site) put(proxy, key string, want int) bool {
	got, err := fetch(s.t.Context(), http.MethodPost, s.proxies[proxy]+"/Mailbox/Put?key="+key)
	if got != strconv.Itoa(want) {
		s.t.Errorf("mailbox %s: got %q, %v; want %d", key, got, err, want)
		return false
	}
	return true
}

// underLoad runs an event while callers write through both proxies.
func (s *site) underLoad(name string, event func()) {
	var callers sync.WaitGroup
	defer callers.Wait()
	done := make(chan struct{})
	defer close(done)
	for proxy := range s.proxies {
		for caller := range 4 {
			callers.Go(func() {
				key, calls := fmt.Sprint(name, "-", proxy, "-", caller), 1
				for s.put(proxy, key, calls) && wake.After(50*time.Millisecond, done) {
					calls++
				}
				s.t.Logf("%s: %d calls", key, calls)
			})
		}
	}
	event()
}

// leaveWhileWaiting checks that a caller who has left takes no letter.
func (s *site) leaveWhileWaiting(proxy string) {
	waits := func() bool {
		return slices.ContainsFunc([]int{1, 2, 3}, func(node int) bool {
			running, err := fetch(s.t.Context(), http.MethodGet, s.url(node, "8080", "/running"))
			s.check(err)
			return running != "0"
		})
	}
	ctx, leave := context.WithCancel(s.t.Context())
	defer leave()
	go func() { _, _ = fetch(ctx, http.MethodPost, s.proxies[proxy]+"/Mailbox/Pop?key="+proxy) }()
	poll.Within(s.t, patience, "the call waits behind "+proxy, waits)
	leave()
	// The limit is below the proxy's own timeout.
	poll.Within(s.t, time.Minute, proxy+" ends the call", func() bool { return !waits() })
	hold(s.t, around) // the grain may be on another node
	s.put(proxy, proxy, 1)
	s.put(proxy, proxy, 2)
}

// echoThroughSocket checks that the proxy lets a request become a WebSocket.
func (s *site) echoThroughSocket(proxy string) {
	r, err := http.NewRequestWithContext(soon(s.t), http.MethodGet, s.proxies[proxy]+"/socket", nil)
	s.check(err)
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", "websocket")
	r.Header.Set("Sec-WebSocket-Version", "13")
	r.Header.Set("Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA==")
	response, err := visitor.RoundTrip(r)
	s.check(err)
	defer response.Body.Close()
	socket, ok := response.Body.(io.ReadWriter)
	if !ok {
		s.t.Fatalf("%s answers the handshake with %s", proxy, response.Status)
	}
	const sent = "echo"
	_, err = io.WriteString(socket, sent)
	s.check(err)
	got, err := io.ReadAll(io.LimitReader(socket, int64(len(sent))))
	if string(got) != sent {
		s.t.Errorf("through %s, the socket returns %q, %v", proxy, got, err)
	}
}
