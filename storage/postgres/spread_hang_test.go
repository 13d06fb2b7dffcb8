//go:build system

package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// A hangingProxy forwards TCP connections to a server. While the proxy hangs, it accepts connections but
// forwards nothing. Connections that existed during a hang stay silent forever, as if a standby had taken
// over the address of a frozen machine.
type hangingProxy struct {
	url string
	// era is odd during a hang. A connection works only in the era in which it was made.
	era atomic.Int64
}

// gatedWriter discards its input if the function works returns false.
type gatedWriter struct {
	to    io.Writer
	works func() bool
}

func (w gatedWriter) Write(p []byte) (int, error) {
	if !w.works() {
		return len(p), nil
	}
	return w.to.Write(p)
}

func startHangingProxy(t *testing.T, server *pgproc.Server) *hangingProxy {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	s := &hangingProxy{url: "postgres://" + pgproc.Role + "@" + lis.Addr().String() + "/" + pgproc.Role + "?sslmode=disable"}
	var running sync.WaitGroup
	carry := func(near net.Conn) {
		defer near.Close()
		far, err := net.Dial("unix", server.Socket())
		if err != nil {
			return
		}
		// Otherwise closing a store would wait 15 s for each silent connection.
		context.AfterFunc(t.Context(), func() { _ = far.Close() })
		era := s.era.Load()
		works := func() bool { return era%2 == 0 && s.era.Load() == era }
		running.Go(func() {
			_, _ = io.Copy(gatedWriter{far, works}, near)
			_ = far.Close()
		})
		if _, _ = io.Copy(gatedWriter{near, works}, far); !works() {
			<-t.Context().Done()
		}
	}
	running.Go(func() {
		for near, err := lis.Accept(); err == nil; near, err = lis.Accept() {
			conn := near
			running.Go(func() { carry(conn) })
		}
	})
	t.Cleanup(func() {
		_ = lis.Close()
		running.Wait()
	})
	return s
}

// TestServerHangs checks that a server that stops responding affects only its own shards, also in a process
// that starts meanwhile, and that the server is used again afterwards.
func TestServerHangs(t *testing.T) {
	t.Parallel()
	t.Run("suspended", func(t *testing.T) {
		t.Parallel()
		f := newFarm(t, 2)
		testHang(t, f, f.url(1), true, f.servers[1].Pause)
	})
	for name, busy := range map[string]bool{"busy connections stay silent": true, "idle connections stay silent": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFarm(t, 2)
			s := startHangingProxy(t, f.servers[1])
			testHang(t, f, s.url+"&pool_max_conns=24&schema="+f.schema, busy, func() func() {
				s.era.Add(1)
				return func() { s.era.Add(1) }
			})
		})
	}
}

// testHang makes the second server hang. If busy is set, calls reach that server before it counts as down.
func testHang(t *testing.T, f farm, url string, busy bool, hang func() (resume func())) {
	const spared, hung = 1, 2
	// With these limits, a call that waited for the server would outlast the test. On a busy machine, the
	// other server may count as down for a moment too, so the calls that must succeed are repeated.
	o := postgres.Impatient(postgres.Still(postgres.Options{URL: f.url(0), Patience: time.Hour, Timeout: time.Hour}, nil))
	o = postgres.Abrupt(o)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	commits := func(s storage.Store, shard uint32, key string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		poll.Within(t, time.Minute, "a commit succeeds", func() bool {
			return s.Commit(ctx, []storage.Batch{batch(shard, 1, key, "v")})[0].Status == storage.Done
		})
	}
	setUp := openSpread(t, f.options(nil))
	must(t, setUp.Add(ctx, "pg2", url, allow))
	raise(t, setUp, storage.Raise{Shard: spared, Epoch: 1})
	raise(t, setUp, storage.Raise{Shard: hung, Epoch: 1})
	must(t, errors.Join(postgres.Move(ctx, setUp, hung, "pg2"), setUp.Close(ctx)))
	s := openSpread(t, o)
	commits(s, hung, "before")
	must(t, postgres.Occupy(ctx, s, "pg2", func() {})) // opens all connections

	resume := sync.OnceFunc(hang())
	defer resume()
	var stuck sync.WaitGroup
	if busy {
		stuck.Go(func() {
			wantError(t, s.Commit(ctx, []storage.Batch{batch(hung, 1, "during", "v")})[0].Err, postgres.ErrServer, "server pg2")
		})
		stuck.Go(func() {
			wantError(t, s.Read(ctx, hung, [][]byte{[]byte("before")}, func(int, []byte) {}), postgres.ErrServer, "server pg2")
		})
	}
	commits(s, spared, "first")
	stuck.Wait()
	wantError(t, problem(t, s, "pg2"), postgres.ErrServer, "server pg2")
	wantCommit(t, s, batch(hung, 1, "during", "v"), storage.Refused, postgres.ErrServer)
	if !busy { // otherwise each silent connection would delay a call after the recovery
		eventually(t, func() bool { return f.is(t, 1, `count(*) < 12 FROM pg_stat_activity WHERE application_name = 'quern'`) })
	}
	commits(s, spared, "second")
	late := openSpread(t, o)
	commits(late, spared, "third")
	wantError(t, late.Read(ctx, hung, nil, nil), postgres.ErrServer, "server pg2")

	resume()
	began := time.Now()
	for _, s := range []*postgres.Spread{s, late} {
		commits(s, hung, "after")
		var got map[string]string
		eventually(t, func() bool {
			got = make(map[string]string)
			return s.Scan(ctx, hung, nil, nil, func(key, value []byte) bool { got[string(key)] = string(value); return true }) == nil
		})
		if len(got) != 2 || got["before"] != "v" || got["after"] != "v" {
			t.Errorf("the shard has %v", got)
		}
	}
	t.Logf("the server was used again after %v", time.Since(began))
	must(t, ctx.Err())
}

// TestHangWhileConnecting checks that a server is used again after it has stopped responding on a connection
// that had just logged in.
func TestHangWhileConnecting(t *testing.T) {
	t.Parallel()
	f := newFarm(t, 1).andCommon(t)
	var hangs atomic.Bool
	url := startRelay(t, f.servers[1], func(said []answer) ([]answer, bool) {
		if hangs.Load() && slices.ContainsFunc(said, func(a answer) bool { return bytes.Contains(a.body, []byte("pg_try_advisory_lock_shared")) }) {
			<-t.Context().Done()
		}
		return said, false
	})
	must(t, openSpread(t, f.options(nil)).Add(t.Context(), "pg2", url+"&schema="+f.schema, allow))
	hangs.Store(true)
	o := f.options(nil)
	o.Timeout = 2 * time.Second // after which the silent connection is given up
	o.Patience = time.Minute
	s := openSpread(t, postgres.Impatient(o))
	wantError(t, problem(t, s, "pg2"), postgres.ErrServer, "server pg2")
	hangs.Store(false)
	eventually(t, func() bool { return problem(t, s, "pg2") == nil })
}
