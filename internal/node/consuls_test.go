package node_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/storage"
)

const secondConsul = "a second Consul"

// inSharedStore runs a cluster whose nodes share a store that confirms epochs.
func inSharedStore(t *testing.T, test func(w *members, store faultstore.Witness)) {
	t.Helper()
	inMembers(t, "postgres://shared", func(w *members) {
		store := faultstore.Witness{Store: faultstore.Durable(4)}
		w.shared = unclosed{store}
		test(w, store)
	})
}

type unclosed struct{ storage.Witness }

func (unclosed) Close(context.Context) error { return nil }

// addThrough adds 1 to a counter, and returns its value.
func (w *members) addThrough(p *testnode.Process) int64 {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()
	value, err := handles.NewCounter(p, "k").Add(ctx, 1)
	if err != nil {
		w.Fatal(err)
	}
	return value
}

// readThrough returns the value of that counter, unless the node has no prompt reply.
func (w *members) readThrough(p *testnode.Process) (int64, error) {
	ctx, cancel := context.WithTimeout(w.Context(), 100*time.Millisecond)
	defer cancel()
	return handles.NewCounter(p, "k").Get(ctx)
}

func TestSecondConsulIsNoticed(t *testing.T) {
	t.Parallel()
	inSharedStore(t, func(w *members, store faultstore.Witness) {
		reader := w.openAll("")[0]
		w.addThrough(reader)
		w.Consul = clustertest.New()
		rival, err := w.open(2, "")
		if err != nil {
			w.Fatal(err)
		}
		written := w.addThrough(rival)
		w.pass(time.Second)
		if got, err := w.readThrough(reader); err == nil && got < written {
			w.Fatalf("a second after the write of %d, the first node read %d", written, got)
		}
		if got := problemsOf(w.T, reader.Node); !strings.Contains(got, secondConsul) {
			w.Errorf("the problems are %q", got)
		}

		// From now on, no read is stale, although the nodes keep taking the shard from each other.
		for end := time.Now().Add(3 * time.Minute); time.Now().Before(end); w.pass(30 * time.Millisecond) {
			written := w.addThrough(rival)
			if got, err := w.readThrough(reader); err == nil && got < written {
				w.Fatalf("after the write of %d, the first node read %d", written, got)
			}
		}

		rival.Kill()
		w.pass(time.Minute)
		if got := problemsOf(w.T, reader.Node); strings.Contains(got, secondConsul) {
			w.Errorf("without the other node, the problems are %q", got)
		}
		w.addThrough(reader)
		store.OnConfirm(func(call faultstore.Confirm) []storage.Verdict { return call.Fail(storage.Refused) })
		if _, err := w.readThrough(reader); err != nil {
			w.Errorf("the lease does not serve reads again: %v", err)
		}
	})
}

func TestLeaseServesWhileTheStoreHangs(t *testing.T) {
	t.Parallel()
	inSharedStore(t, func(w *members, store faultstore.Witness) {
		p := w.openAll("")[0]
		w.addThrough(p)
		var asked atomic.Bool
		store.OnConfirm(func(call faultstore.Confirm) []storage.Verdict {
			asked.Store(true)
			w.pass(5 * time.Second)
			return call.Fail(storage.Refused)
		})
		defer store.OnConfirm(nil)
		for range 40 {
			w.pass(300 * time.Millisecond)
			if got, err := w.readThrough(p); got != 1 || err != nil {
				w.Fatalf("the read returned %d, %v", got, err)
			}
		}
		if !asked.Load() {
			w.Error("the node did not look at the store")
		}
	})
}

func TestLostCommitsAreNoSecondConsul(t *testing.T) {
	t.Parallel()
	inSharedStore(t, func(w *members, store faultstore.Witness) {
		p := w.openAll("")[0]
		store.OnConfirm(func(call faultstore.Confirm) []storage.Verdict {
			verdicts := call.Fail(storage.Fenced)
			for i := range verdicts {
				verdicts[i].Err = storage.ErrLostCommits
			}
			return verdicts
		})
		w.pass(time.Second)
		if got, err := w.readThrough(p); err == nil {
			w.Errorf("a fenced shard returned %d", got)
		}
		if got := problemsOf(w.T, p.Node); strings.Contains(got, secondConsul) {
			w.Errorf("the problems are %q", got)
		}
	})
}

func TestOneConsulIsNotTakenForTwo(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		snapshot := w.Consul.Snapshot()
		for _, event := range []func(){
			func() { _ = all[0].SetNodeState(w.Context(), "n2", "draining") },
			func() { _ = all[0].SetNodeState(w.Context(), "n2", "ready") },
			all[1].Consul.Cut,
			all[1].Consul.Heal,
			func() { w.Consul.Restore(snapshot) },
			w.Consul.Empty,
			all[2].Kill,
		} {
			event()
			if got := problemsOf(w.T, all[0].Node); strings.Contains(got, secondConsul) {
				w.Fatalf("the problems are %q", got)
			}
			w.addThrough(all[0])
		}
	})
}

// TestDeadNodeWithAPassingCheck has Consul list a dead process as passing, as it does if the process's token is gone.
func TestDeadNodeWithAPassingCheck(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		table, err := all[0].Consul.Table(w.Context(), cluster.Watch{})
		if err != nil {
			w.Fatal(err)
		}
		dead := all[2].Consul.Incarnation()
		lock := table.Locks[slices.IndexFunc(table.Locks, func(l cluster.ShardLock) bool { return l.Value.Owner == dead })]
		snapshot := w.Consul.Snapshot()
		all[2].Kill()
		w.Consul.RestoreWithMembers(snapshot)
		w.Consul.EndSession(lock.Holder)
		w.pass(25 * time.Second)
		for _, p := range all[:2] {
			status, err := p.Status(w.Context())
			if err != nil || status.GetNodes()[2].GetState() != "unreachable" {
				w.Errorf("the status is %v, %v", status.GetNodes(), err)
			}
		}
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		if err := all[0].SetNodeState(ctx, "n3", "removed"); errors.Is(err, failure.ConditionFailed) {
			w.Error(err)
		}
	})
}
