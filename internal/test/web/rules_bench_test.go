package web

import (
	"bytes"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
)

// BenchmarkRule compares the CPU time of a write over HTTP/1.1 whose rule reads a table of a resident grain
// with that of a write behind LoggedIn. The two alternate. The clients are in the same process, so they do
// nothing but write and read bytes.
func BenchmarkRule(b *testing.B) {
	const callers, calls = 8, 64
	node := openTenants(b, quiet, nil)
	give(b, node, "acme", "ann", "admin")
	loggedIn := dialSite(b, node.Web(add.Allow(grains.LoggedIn)), callers)
	asking := dialSite(b, node.Web(admin.Allow(add)), callers)

	var plain, asked time.Duration
	for b.Loop() {
		plain += cpuOfCalls(b, loggedIn, calls)
		asked += cpuOfCalls(b, asking, calls)
	}
	n := float64(b.N * callers * calls)
	b.ReportMetric(float64(plain)/n, "LoggedIn-ns/call")
	b.ReportMetric(float64(asked)/n, "Ask-ns/call")
	b.ReportMetric(float64(asked)/float64(plain), "ratio")
}

// dialSite returns n connections to a server that takes every caller for the user ann.
func dialSite(b *testing.B, api http.Handler, n int) []net.Conn {
	b.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		api.ServeHTTP(w, r.WithContext(grains.WithUser(r.Context(), "ann")))
	}))
	b.Cleanup(server.Close)
	return dial(b, server.Listener.Addr().String(), n)
}

func dial(b *testing.B, addr string, n int) (conns []net.Conn) {
	b.Helper()
	for range n {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = c.Close() })
		conns = append(conns, c)
	}
	return conns
}

// cpuOfCalls returns the CPU time of making n calls on each connection. A response fits in one read.
func cpuOfCalls(b *testing.B, conns []net.Conn, n int) time.Duration {
	b.Helper()
	request := []byte("POST /Board/Add?key=acme/1 HTTP/1.1\r\nHost: site\r\n" +
		"Content-Type: application/json\r\nContent-Length: 8\r\n\r\n" + `{"By":0}`)
	before := machine.CPUTime()
	var all sync.WaitGroup
	for _, c := range conns {
		all.Go(func() {
			response := make([]byte, 1024)
			for range n {
				_, _ = c.Write(request) // the read fails too
				size, err := c.Read(response)
				if !bytes.HasPrefix(response[:size], []byte("HTTP/1.1 200")) {
					b.Errorf("got %q, %v", response[:size], err)
					return
				}
			}
		})
	}
	all.Wait()
	return machine.CPUTime() - before
}
