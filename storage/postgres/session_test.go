//go:build system || long

package postgres_test

import (
	"bytes"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/storage/postgres"
)

// TestCloseGivesTheStoreBack checks that a store can be opened right after Close, even if the
// server learns late that the sessions have ended.
func TestCloseGivesTheStoreBack(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	late := lateToEnd(t, server, 700*time.Millisecond)
	for name, lone := range map[string][2]bool{
		"a single node after a member": {false, true}, "a member after a single node": {true, false}, "a single node after another": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			where := schema()
			options := func(url string, lone bool) postgres.Options {
				if o := postgres.Hasty(postgres.Options{URL: url, Lone: lone}); lone {
					return o
				}
				return postgres.Hasty(postgres.Options{URL: url, Cluster: "blue"})
			}
			first := open(t, options(late+"&"+where, lone[0]))
			if err := first.Close(t.Context()); err != nil {
				t.Error(err)
			}
			if err := open(t, options(server.URL(where), lone[1])).Close(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestCloseWithoutTheServer checks that Close returns even if the server never ends the sessions.
func TestCloseWithoutTheServer(t *testing.T) {
	t.Parallel()
	server := commonServer(t)
	deaf := lateToEnd(t, server, time.Hour)
	for _, o := range []postgres.Options{{Lone: true}, {Cluster: "blue"}} {
		o.URL = deaf + "&" + schema()
		s := open(t, postgres.Abrupt(postgres.Hasty(o)))
		began := time.Now()
		if err := s.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if took, most := time.Since(began), 30*time.Second; took > most {
			t.Errorf("Close took %v, at most %v", took, most)
		}
	}
}

// lateToEnd returns a URL through which the end of a session reaches the server only after the
// given delay.
func lateToEnd(t *testing.T, server *pgproc.Server, late time.Duration) string {
	t.Helper()
	url, _ := pathTo(t, server, late)
	return url
}

// pathTo is like lateToEnd, but also returns the proxy.
func pathTo(t *testing.T, server *pgproc.Server, late time.Duration) (string, *latePath) {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &latePath{to: server.Socket(), late: late, stop: t.Context().Done()}
	p.running.Go(func() { p.accept(lis) })
	t.Cleanup(func() {
		_ = lis.Close()
		p.running.Wait()
	})
	return "postgres://" + pgproc.Role + "@" + lis.Addr().String() + "/" + pgproc.Role + "?sslmode=disable", p
}

// latePath is a proxy that delays two things: the client's Terminate message, and the closing of
// the client's connection.
type latePath struct {
	to      string
	late    time.Duration
	stop    <-chan struct{} // ends the delays, before the cleanups of the test close its stores
	running sync.WaitGroup
	// This is the number of simulated outages. Connections opened before the latest outage pass no
	// more data to the server.
	lives atomic.Int32
}

// lose permanently silences all existing connections. New connections still work.
func (p *latePath) lose() { p.lives.Add(1) }

func (p *latePath) accept(lis net.Listener) {
	for {
		near, err := lis.Accept()
		if err != nil {
			return
		}
		life := p.lives.Load()
		p.running.Go(func() { p.carry(near.(*net.TCPConn), life) })
	}
}

func (p *latePath) carry(near *net.TCPConn, life int32) {
	defer near.Close()
	conn, err := net.Dial("unix", p.to)
	if err != nil {
		return
	}
	far := conn.(*net.UnixConn)
	defer far.Close()
	p.running.Go(func() {
		_, _ = io.Copy(near, far)
		_ = near.CloseWrite()
	})
	last, buffer := []byte("X\x00\x00\x00\x04"), make([]byte, 64<<10)
	for {
		n, err := near.Read(buffer)
		if err != nil || bytes.HasPrefix(buffer[:n], last) || p.lives.Load() != life {
			p.wait()
		}
		if _, failed := far.Write(buffer[:n]); err != nil || failed != nil {
			return
		}
	}
}

func (p *latePath) wait() {
	timer := time.NewTimer(p.late)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-p.stop:
	}
}
