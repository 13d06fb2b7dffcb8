package node_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/storage"
)

// problemsOf lets a node notice what has happened, and returns the problems that "quern top" shows.
func problemsOf(t *testing.T, n *node.Node) string {
	t.Helper()
	time.Sleep(10 * time.Second)
	activity, err := n.Activity(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, f := range activity.GetFindings() {
		fmt.Fprintln(&all, f.GetNodes(), f.GetWhat())
	}
	return all.String()
}

// openAlone starts a standalone node with one shard, and closes it when the test ends.
func openAlone(t *testing.T, cfg node.Config, env node.Environment) *node.Node {
	t.Helper()
	cfg.Store = node.StoreMemory
	cfg.Shards = 1
	n, err := node.OpenIn(t.Context(), cfg, env)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(context.Background()) })
	return n
}

// storeWithDamage returns a store that has a record with the given key and a value that cannot be decoded.
func storeWithDamage(t *testing.T, key string) storage.Store {
	t.Helper()
	store := faultstore.Durable(1)
	if _, err := store.Raise(t.Context(), []storage.Raise{{Epoch: 1}}); err != nil {
		t.Fatal(err)
	}
	damaged := storage.Batch{Epoch: 1, Records: []storage.Record{{Key: []byte(key), Value: []byte("\x12\x7f")}}}
	if err := store.Commit(t.Context(), []storage.Batch{damaged})[0].Err; err != nil {
		t.Fatal(err)
	}
	return store
}

func TestDamagedRecordsAreReported(t *testing.T) {
	t.Parallel()
	for key, want := range map[string]string{
		"t\x00": "timer record ignored",
		"q\x01": "task queue record ignored",
		"w\x00": "malformed records of deleted entries",
		"m\x07Patient\x01a\x00\x00\x00\x00\x00\x00\x00\x01": "message record ignored",
	} {
		synctest.Test(t, func(t *testing.T) {
			idle := grains.OnRead(grains.Read[int, int]("Chore", "Idle"), func(*struct{}, *grains.View, int) (int, error) { return 0, nil })
			chores := grains.New("Chore", idle, grains.OnTask(
				grains.NewTask[int, int]("Chore", "Do"),
				func(*grains.TaskTurn, int) (int, error) { return 0, nil },
				func(*struct{}, *grains.Turn, grains.Result[int, int]) error { return nil },
			))
			n := openAlone(t, node.Config{Kinds: []*grains.Kind{patients, chores}}, node.Environment{Store: storeWithDamage(t, key)})
			if got := problemsOf(t, n); !strings.Contains(got, want) {
				t.Errorf("the problems are %q, want %q", got, want)
			}
		})
	}
}

// A session that cannot be decoded may hold the replies of an erased grain.
func TestCompactionRefusesDamagedSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := openAlone(t, node.Config{}, node.Environment{Store: storeWithDamage(t, "s\x08$sessionabc")})
		if _, err := n.CompactStore(t.Context(), nil); !strings.Contains(fmt.Sprint(err), "cannot be decoded") {
			t.Errorf("the compaction returned %v", err)
		}
	})
}

// Without Consul, a node cannot know whether it has reached every node that has a copy of the data.
func TestCompactionNeedsConsul(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		for _, p := range all {
			p.Consul.Cut()
		}
		w.pass(10 * time.Second)
		ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
		defer cancel()
		if _, err := all[0].CompactStore(ctx, nil); !errors.Is(err, failure.ConditionFailed) || !strings.Contains(err.Error(), "Consul") {
			w.Errorf("the compaction returned %v", err)
		}
	})
}

func TestUnenforcedAccessIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const users = "users:\n  anonymous:\n    rights: []\n"
		path := testcert.Replace(t, filepath.Join(t.TempDir(), "access.yaml"), []byte("enforce: false\n"+users))
		n := openAlone(t, node.Config{Access: path}, node.Environment{})
		if got := problemsOf(t, n); !strings.Contains(got, "not enforced") {
			t.Errorf("the problems are %q", got)
		}
		testcert.Replace(t, path, []byte("enforce: true\n"+users))
		if got := problemsOf(t, n); got != "" {
			t.Errorf("with enforcement, the problems are %q", got)
		}
	})
}

// An operator who fails to replace the authorities must learn that the former ones are still trusted.
func TestUnusableCertificatesAreReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		authority := testcert.New(t, "first")
		cert, key := authority.Issue(t, "localhost").Write(t, dir, "node")
		ca := testcert.Replace(t, filepath.Join(dir, "ca.crt"), authority.PEM)
		n := openAlone(t, node.Config{TLSCert: cert, TLSKey: key, TLSCA: ca}, node.Environment{})
		testcert.Replace(t, ca, []byte("half a fi"))
		if got := problemsOf(t, n); !strings.Contains(got, "no PEM certificate found") {
			t.Errorf("the problems are %q", got)
		}
		testcert.Replace(t, ca, authority.PEM)
		if got := problemsOf(t, n); strings.Contains(got, "cannot use") {
			t.Errorf("after the repair, the problems are %q", got)
		}
	})
}

// brokenListener fails as a listener does whose socket has become unusable.
type brokenListener struct{ net.Listener }

func (brokenListener) Accept() (net.Conn, error) { return nil, errors.New("bad file descriptor") }

func TestFailedListenerIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		host := memnet.New(1, 0).Host("10.0.0.1")
		bind := func(ctx context.Context, addr string) (net.Listener, error) {
			l, err := host.Listen(ctx, addr)
			return brokenListener{l}, err
		}
		n := openAlone(t, node.Config{Listen: "10.0.0.1:1", HTTP: "10.0.0.1:2", Insecure: true}, node.Environment{Bind: bind})
		if got := problemsOf(t, n); !strings.Contains(got, "gRPC listener failed") || !strings.Contains(got, "HTTP listener failed") {
			t.Errorf("the problems are %q", got)
		}
	})
}

// The findings about backups, access files and moves depend on the details of each node.
func TestSlowNodeIsDescribed(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		all := w.openAll("", "")
		problemsOf(w.T, all[0].Node) // opens the connections
		w.pass(10 * time.Second)
		defer w.Network.Delay("10.0.0.2", "10.0.0.1", 700*time.Millisecond)()
		activity, err := all[0].Activity(w.Context(), nil)
		if nodes := activity.GetStatus().GetNodes(); err != nil || len(nodes) != 2 || nodes[1].GetRelease() == "" {
			w.Errorf("got %v, with the nodes %v and the problems %v", err, nodes, activity.GetFindings())
		}
	})
}

// Consul has answered, so it is not away, but the node cannot do its work.
func TestDeniedConsulCallsAreReported(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreMemory, func(w *members) {
		p := w.openAll("")[0]
		p.Consul.Deny()
		if got := problemsOf(w.T, p.Node); !strings.Contains(got, "Consul denied") {
			w.Errorf("the problems are %q", got)
		}
	})
}
