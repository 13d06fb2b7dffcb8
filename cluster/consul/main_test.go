package consul_test

import (
	"crypto/x509"
	"testing"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
)

func TestMain(m *testing.M) {
	_, _ = x509.SystemCertPool() // on a busy machine, a handshake that loads the roots can outlast the tests
	goleak.VerifyTestMain(m)
}

func connect(tb testing.TB, cfg consul.Config) *consul.Authority {
	tb.Helper()
	authority, err := consul.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(authority.Close)
	return authority
}

func member(name string) cluster.Member {
	return cluster.Member{Name: name, Incarnation: cluster.NewIncarnation(), Addr: "127.0.0.1:7411", Protocol: 1}
}

// join adds a member whose check does not expire during the test.
func join(t *testing.T, a *consul.Authority, name string) cluster.Session {
	t.Helper()
	session, err := a.Join(t.Context(), member(name), cluster.MaxLockDelay)
	if err != nil {
		t.Fatal(err)
	}
	return session
}

func lockWrites(n, index uint64) []cluster.LockWrite {
	var locks []cluster.LockWrite
	for shard := range n {
		locks = append(locks, cluster.LockWrite{Shard: uint32(shard), Index: index})
	}
	return locks
}
