//go:build long

package peers

import (
	"bufio"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestLocks checks that each system's locks are exclusive. Without exclusive locks, the comparison
// would be meaningless.
func TestLocks(t *testing.T) {
	t.Parallel()
	const callers = 2
	for name, open := range map[string]func(t *testing.T) Locks{
		"quern": func(t *testing.T) Locks {
			t.Helper()
			return NewQuernLocks(openNode(t, 0), callers)
		},
		"redis": func(t *testing.T) Locks {
			t.Helper()
			return redisLocks(t, callers)
		},
		"etcd": func(t *testing.T) Locks {
			t.Helper()
			return etcdLocks(t, callers)
		},
		"consul": func(t *testing.T) Locks {
			t.Helper()
			l, err := NewConsulLocks(t.Context(), testservice.Consul(t, consulproc.Options{}).Addr(), callers)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(l.Close)
			return l
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkLocks(t, open(t))
		})
	}
}

// checkLocks makes two callers take turns with one lock, and then use several locks concurrently.
func checkLocks(t *testing.T, locks Locks) {
	t.Helper()
	for i, step := range []struct {
		do     func(context.Context, int, string) (bool, error)
		caller int
		want   bool
	}{
		{locks.Take, 0, true},
		{locks.Take, 1, false},
		{locks.Give, 0, true},
		{locks.Give, 0, false},
		{locks.Take, 1, true},
		{locks.Give, 0, false}, // caller 0's earlier hold has ended
		{locks.Take, 0, false},
		{locks.Give, 1, true},
		{locks.Take, 0, true},
	} {
		got, err := step.do(t.Context(), step.caller, "turns")
		if err != nil || got != step.want {
			t.Errorf("step %d: got %v and %v, want %v", i, got, err, step.want)
		}
	}
	loads(t, func(round time.Duration) (float64, error) { return LoadLocks(locks, 2, Keys("own", 5), round) })
	if held, err := locks.Take(t.Context(), 1, "own0"); err != nil || !held {
		t.Fatal(held, err)
	}
	if _, err := LoadLocks(locks, 1, Keys("own", 1), time.Second); !errors.Is(err, ErrLock) {
		t.Errorf("a load on a lock that is taken: %v", err)
	}
}

func TestHandOver(t *testing.T) {
	t.Parallel()
	node := openNode(t, 0)
	loads(t, func(round time.Duration) (float64, error) { return LoadHandOver(node, 8, "one", round) })
}

// TestWitness checks that the witness counts handovers, and detects a token that does not
// increase.
func TestWitness(t *testing.T) {
	t.Parallel()
	var w witness
	for i, grant := range []struct {
		holder int64
		token  uint64
		handed int
		bad    bool
	}{
		{1, 5, 1, false},
		{1, 6, 0, false},
		{2, 7, 1, false},
		{1, 7, 0, true},
	} {
		handed, err := w.enter(grant.holder, grant.token)
		if handed != grant.handed || (err != nil) != grant.bad {
			t.Errorf("grant %d: got %d and %v", i, handed, err)
		}
	}
}

func TestReadRedis(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"+OK\r\n": "OK", ":1\r\n": "1", "$-1\r\n": "", "$0\r\n\r\n": "", "$4\r\na\r\nb\r\n": "a\r\nb",
		"-ERR no\r\n": "ERR no", "%1\r\n": "unexpected", "\r\n": "an empty", "$4\r\nab": "EOF", "$x\r\n": "invalid", "": "EOF",
	} {
		got, err := readRedis(bufio.NewReader(strings.NewReader(in)))
		if err != nil {
			if got = err.Error(); !strings.Contains(got, want) {
				t.Errorf("%q: %v, want %q", in, err, want)
			}
			continue
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}

// openNode opens an in-process node with the memory store and the benchmarks' kinds. The node is
// closed when the test ends. A resident limit of 0 selects the default.
func openNode(tb testing.TB, residentLimit int) *quern.Node {
	tb.Helper()
	node, err := quern.Open(tb.Context(), quern.Config{Store: quern.StoreMemory, Kinds: kinds(), ResidentLimit: residentLimit})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := node.Close(context.WithoutCancel(tb.Context())); err != nil {
			tb.Error(err)
		}
	})
	return node
}

func redisLocks(t *testing.T, callers int) Locks {
	t.Helper()
	redis, err := StartRedis(t.Context(), NoFile)
	if errors.Is(err, ErrNoRedis) {
		testservice.Lacking(t, "redis", "not installed; a peer to measure only, `make redis` fetches it")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(redis.Close)
	testservice.Used(t, "redis", redis.Version)
	l, err := redis.Locks(t.Context(), callers)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return l
}

func etcdLocks(t *testing.T, callers int) Locks {
	t.Helper()
	etcd, err := StartEtcd(t.Context(), 1)
	if errors.Is(err, ErrNoEtcd) {
		testservice.Lacking(t, "etcd", "not installed; a peer to measure only, `make etcd` fetches it")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(etcd.Close)
	testservice.Used(t, "etcd", etcd.Version)
	l, err := etcd.Locks(t.Context(), callers)
	if err != nil {
		t.Fatal(err)
	}
	return l
}
