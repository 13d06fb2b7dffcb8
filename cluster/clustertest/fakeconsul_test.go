package clustertest_test

import (
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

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

func TestFakeConsul(t *testing.T) {
	t.Parallel()
	clustertest.Run(t, clustertest.Target{
		Start:   func(testing.TB) clustertest.Server { return hands{clustertest.New()} },
		Virtual: true,
	})
}
