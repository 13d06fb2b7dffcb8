//go:build system || long

package consul_test

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/cluster/consul"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// agent adapts a private Consul agent to clustertest.Server.
type agent struct {
	addr string
	api  *api.Client
}

func startAgent(tb testing.TB) agent {
	tb.Helper()
	p := testservice.Consul(tb, consulproc.Options{})
	conf := api.DefaultConfig()
	conf.Address = p.Addr()
	client, err := api.NewClient(conf)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(conf.Transport.CloseIdleConnections)
	return agent{p.Addr(), client}
}

func (a agent) Connect(tb testing.TB, name string, checkTTL time.Duration) cluster.Authority {
	tb.Helper()
	return connect(tb, consul.Config{Cluster: name, Address: a.addr, CheckTTL: checkTTL})
}

func (a agent) DeleteLock(tb testing.TB, name string, shard uint32) {
	tb.Helper()
	if _, err := a.api.KV().Delete(fmt.Sprintf("quern/%s/shards/%05d", name, shard), nil); err != nil {
		tb.Fatal(err)
	}
}

func (a agent) EndSession(tb testing.TB, s cluster.Session) {
	tb.Helper()
	if _, err := a.api.Session().Destroy(string(s), nil); err != nil {
		tb.Fatal(err)
	}
}

func (a agent) Save(tb testing.TB) func(testing.TB) {
	tb.Helper()
	in, _, err := a.api.Snapshot().Save(nil)
	if err != nil {
		tb.Fatal(err)
	}
	defer in.Close()
	saved, err := io.ReadAll(in)
	if err != nil {
		tb.Fatal(err)
	}
	return func(tb testing.TB) {
		tb.Helper()
		if err := a.api.Snapshot().Restore(nil, bytes.NewReader(saved)); err != nil {
			tb.Fatal(err)
		}
	}
}

func TestConsul(t *testing.T) {
	t.Parallel()
	clustertest.Run(t, clustertest.Target{
		Start: func(tb testing.TB) clustertest.Server {
			tb.Helper()
			return startAgent(tb)
		},
	})
}

// hands adapts a FakeConsul to clustertest.Server.
type hands struct{ *clustertest.FakeConsul }

func (h hands) Connect(_ testing.TB, name string, checkTTL time.Duration) cluster.Authority {
	return h.FakeConsul.Connect(name, checkTTL)
}

func (h hands) DeleteLock(_ testing.TB, name string, shard uint32) {
	h.FakeConsul.DeleteLock(name, shard)
}
func (h hands) EndSession(_ testing.TB, s cluster.Session) { h.FakeConsul.EndSession(s) }

func (h hands) Save(testing.TB) func(testing.TB) {
	saved := h.Snapshot()
	return func(testing.TB) { h.Restore(saved) }
}

// TestFakeIsAlike makes the same calls on Consul and on FakeConsul, and expects the same results.
func TestFakeIsAlike(t *testing.T) {
	t.Parallel()
	compareWithFake(t, 7542770880251593356) // a lost session tries to lead during the lock-delay
	compareWithFake(t, seeds.One(t))
}

func compareWithFake(t *testing.T, seed uint64) {
	t.Helper()
	const steps = 400
	fromFake := clustertest.History(t, hands{clustertest.New()}, seed, steps)
	fromConsul := clustertest.History(t, startAgent(t), seed, steps)
	for i := range fromFake {
		if fromFake[i] != fromConsul[i] {
			t.Fatalf("step %d, after\n  %s\nis on Consul\n  %s\nand on the fake\n  %s", i, fromConsul[max(i, 1)-1], fromConsul[i], fromFake[i])
		}
	}
}
