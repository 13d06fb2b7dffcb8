//go:build system

package replicated

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/postgres"
)

const (
	benchShards = 256
	// benchCommits is the number of commits that one store gets before the next store's turn.
	benchCommits = 10
)

// memberProcess is the environment variable that makes the test binary run a replica for a
// benchmark, instead of its tests.
const memberProcess = "QUERN_TEST_MEMBER"

func init() { //nolint:gochecknoinits // TestMain belongs to the first tier, which starts no process
	if os.Getenv(memberProcess) == "" {
		return
	}
	if err := runMember(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// BenchmarkBeside commits the same records in turn to one of three replicas on this machine, to an
// embedded store and to PostgreSQL. The benchmark reports the median commit latency of each store,
// and the replicated store's speed relative to the other two stores.
func BenchmarkBeside(b *testing.B) {
	for _, processes := range []bool{false, true} {
		for _, n := range []int{1, 10_000} {
			b.Run(fmt.Sprintf("processes=%t/records=%d", processes, n), func(b *testing.B) { benchBeside(b, processes, n) })
		}
	}
}

func benchBeside(b *testing.B, processes bool, n int) {
	b.Helper()
	names := []string{"replicated", "embedded", "postgres"}
	stores := []storage.Store{benchGroup(b, processes), benchEmbedded(b), benchPostgres(b)}
	shards := min(n, benchShards)
	raises := make([]storage.Raise, shards)
	for i := range raises {
		raises[i] = storage.Raise{Shard: uint32(i), Epoch: 1}
	}
	for _, s := range stores {
		if _, err := s.Raise(b.Context(), raises); err != nil {
			b.Fatal(err)
		}
	}
	took := make([][]time.Duration, len(stores))
	commits := make([][]storage.Batch, benchCommits)
	next := 0
	for b.Loop() {
		for i := range commits {
			commits[i] = make([]storage.Batch, shards)
			for shard := range commits[i] {
				commits[i][shard] = storage.Batch{Shard: uint32(shard), Epoch: 1}
			}
			for range n {
				next = (next + 7_368_787) % 1_000_000 // large steps imitate random access
				to := &commits[i][next%shards]
				to.Records = append(to.Records, storage.Record{Key: fmt.Appendf(nil, "counter:key:%08d", next), Value: make([]byte, 20)})
			}
		}
		for i, s := range stores {
			for _, batches := range commits {
				began := time.Now()
				for _, v := range s.Commit(b.Context(), batches) {
					if v.Status != storage.Done {
						b.Fatal(names[i], v)
					}
				}
				took[i] = append(took[i], time.Since(began))
			}
		}
	}
	median := func(i int) float64 {
		slices.Sort(took[i])
		return float64(took[i][len(took[i])/2].Nanoseconds())
	}
	for i, name := range names {
		b.ReportMetric(median(i)/1000, name+"-µs")
		if i > 0 {
			b.ReportMetric(median(i)/median(0), "x-"+name)
		}
	}
}

// benchMember is a replica that other processes can reach.
type benchMember struct {
	Dir   string
	Addrs map[uint64]string
}

func (m *benchMember) open(l net.Listener) (*Store, error) {
	s, err := Open(Options{Dir: m.Dir, Logger: logger(), Patience: time.Minute, Dial: func(ctx context.Context, id uint64) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", m.Addrs[id])
	}})
	if err != nil {
		return nil, err
	}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go func() { _ = s.Serve(conn) }()
		}
	}()
	return s, nil
}

// runMember runs a replica in a child process. The child process inherits a listener, and exits
// when its standard input is closed.
func runMember() error {
	in := json.NewDecoder(os.Stdin)
	var m benchMember
	if err := in.Decode(&m); err != nil {
		return err
	}
	l, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	s, err := m.open(l)
	if err != nil {
		return err
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	return errors.Join(l.Close(), s.Close(context.Background()))
}

// benchGroup returns a follower in a group of three that communicates over the loopback interface.
func benchGroup(b *testing.B, processes bool) storage.Store {
	b.Helper()
	members := make([]benchMember, 3)
	listeners := make([]*net.TCPListener, len(members))
	addrs, founders := map[uint64]string{}, []uint64{1, 2, 3}
	for i, id := range founders {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = l.Close() })
		listeners[i], addrs[id], members[i] = l, l.Addr().String(), benchMember{b.TempDir(), addrs}
		if err := Create(Options{Dir: members[i].Dir}, id, Founding{[16]byte{1}, benchShards, founders}); err != nil {
			b.Fatal(err)
		}
	}
	own := benchOpen(b, &members[0], listeners[0])
	for i := range members[1:] {
		if processes {
			benchStart(b, &members[i+1], listeners[i+1])
		} else {
			benchOpen(b, &members[i+1], listeners[i+1])
		}
	}
	for follows := false; !follows; {
		if err := own.Ready(b.Context()); err != nil {
			b.Fatal(err)
		}
		asked := make(chan bool)
		own.group.do(func(c *core) { asked <- !c.resign() })
		follows = <-asked
	}
	return own
}

func benchOpen(b *testing.B, m *benchMember, l net.Listener) *Store {
	b.Helper()
	s, err := m.open(l)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = s.Close(context.WithoutCancel(b.Context())) })
	return s
}

// benchStart starts a replica in a child process.
func benchStart(b *testing.B, m *benchMember, l *net.TCPListener) {
	b.Helper()
	file, err := l.File()
	if err != nil {
		b.Fatal(err)
	}
	defer file.Close()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), memberProcess+"=1")
	cmd.ExtraFiles, cmd.Stderr = []*os.File{file}, os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		b.Fatal(err)
	}
	if err := errors.Join(cmd.Start(), l.Close(), json.NewEncoder(in).Encode(m)); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
			b.Error(err)
		}
	})
}

func benchEmbedded(b *testing.B) storage.Store {
	b.Helper()
	s, err := embedded.Open(b.Context(), embedded.Options{Dir: b.TempDir(), Shards: benchShards})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = s.Close(context.WithoutCancel(b.Context())) })
	return s
}

func benchPostgres(b *testing.B) storage.Store {
	b.Helper()
	server := testservice.Postgres(b, "shared_buffers=256MB", "max_wal_size=4GB")
	s, err := postgres.Open(b.Context(), postgres.Options{URL: server.URL("schema=quern"), Shards: benchShards})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = s.Close(context.WithoutCancel(b.Context())) })
	return s
}
