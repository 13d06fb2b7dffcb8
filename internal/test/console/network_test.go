//go:build long

package console

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const latency = 100 * time.Millisecond

// A network lies between the browser and a server. It delays every request, and can disturb some.
type network struct {
	URL string

	mu    sync.Mutex // guards the fields below
	path  string     // the fault applies to the paths that contain this text
	fault fault
}

// A fault handles a request in place of the server.
type fault func(w http.ResponseWriter, r *http.Request, server http.Handler)

func newNetwork(t *testing.T, server http.Handler) *network {
	t.Helper()
	n := new(network)
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost { // the page's files load at full speed
			<-time.After(latency)
		}
		n.mu.Lock()
		path, fault := n.path, n.fault
		n.mu.Unlock()
		if fault != nil && strings.Contains(r.URL.Path, path) {
			fault(w, r, server)
			return
		}
		server.ServeHTTP(w, r)
	}))
	t.Cleanup(func() {
		front.CloseClientConnections()
		front.Close()
	})
	n.URL = front.URL
	return n
}

// networkTo returns a network that leads to the console of a node.
func networkTo(t *testing.T, n *quern.Node) *network {
	t.Helper()
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.HTTPAddr()})
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	return newNetwork(t, proxy)
}

// disturb replaces the fault, which may be nil.
func (n *network) disturb(path string, f fault) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.path, n.fault = path, f
}

// loseReply lets the server apply a request, and responds like a broken proxy. The page's client does not retry that by itself.
func loseReply(w http.ResponseWriter, r *http.Request, server http.Handler) {
	server.ServeHTTP(httptest.NewRecorder(), r)
	http.Error(w, "the proxy has failed", http.StatusInternalServerError)
}

// holdReplies returns a fault that delivers no reply until release is called.
func holdReplies(t *testing.T) (hold fault, release func()) {
	t.Helper()
	released := make(chan struct{})
	return func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		select {
		case <-released:
			server.ServeHTTP(w, r)
		case <-t.Context().Done():
		}
	}, sync.OnceFunc(func() { close(released) })
}

// onOneAndThree runs a test on a single node, and on the first node of a cluster.
func onOneAndThree(t *testing.T, c quern.Config, test func(*testing.T, *quern.Node)) {
	t.Helper()
	t.Run("one node", func(t *testing.T) {
		t.Parallel()
		test(t, openNodes(t, c)[0])
	})
	t.Run("three nodes", func(t *testing.T) {
		t.Parallel()
		member := c
		member.Consul, member.Cluster = testservice.Consul(t, consulproc.Options{}).Addr(), "shop"
		n := openNodes(t, member, member, member)[0]
		poll.Within(t, patience, "the cluster serves calls", func() bool {
			_, err := n.Counter("ready").Get(t.Context())
			return err == nil
		})
		test(t, n)
	})
}
