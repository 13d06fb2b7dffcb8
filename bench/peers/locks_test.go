//go:build long && linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os/exec"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// measureLocks lets each caller acquire and release locks that no other caller uses, on one durable server.
func measureLocks(t *trial) {
	const locksOfCaller = 16
	ctx, keys := t.Context(), numbered("lock:", callers*locksOfCaller)
	var contenders []figures.Contender
	add := func(s system, locks Locks) {
		t.checkLocks(s.name, locks)
		contenders = append(contenders, s.doing(func(caller int, chance *rand.Rand) (int, error) {
			key := keys[caller*locksOfCaller+chance.IntN(locksOfCaller)]
			held, err := locks.Take(ctx, caller, key)
			if err == nil && held {
				held, err = locks.Give(ctx, caller, key)
			}
			if err == nil && !held {
				err = fmt.Errorf("the only caller of %s failed to acquire or keep it", key)
			}
			return 1, err
		}))
	}
	add(t.startRedis(Always))
	add(t.startEtcd())
	add(t.startConsul())
	node := t.startNode()
	add(node.system, NewQuernLocks(node.client, callers))
	t.compare(figures.Load{Name: "locks"}, contenders...)
}

func (t *trial) startEtcd() (system, Locks) {
	program, err := nodeproc.Find("etcd", "etcd")
	if err != nil {
		testservice.Lacking(t, "etcd", "`make etcd` fetches it")
	}
	t.uses("etcd", t.versionOf(program))
	addr, peer := freeport.Addr(t), "http://"+freeport.Addr(t)
	server := t.start(exec.Command(program, "--data-dir", t.TempDir(), "--log-level", "error", "--logger", "zap",
		"--listen-client-urls", "http://"+addr, "--advertise-client-urls", "http://"+addr,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer), "")
	etcd := &Etcd{t.dial(addr)}
	var locks Locks
	t.await(server, func(ctx context.Context) (err error) {
		locks, err = etcd.Locks(ctx, callers)
		return err
	})
	return system{"etcd", figures.CPUOf(server.PID())}, locks
}

func (t *trial) startConsul() (system, Locks) {
	agent := testservice.Consul(t, consulproc.Options{Dir: t.TempDir()})
	program, err := consulproc.Find()
	must(t, err)
	version, _, _, err := consulproc.Version(t.Context(), program)
	must(t, err)
	t.uses("Consul", version)
	locks, err := NewConsulLocks(t.Context(), agent.Addr(), callers)
	must(t, err)
	t.Cleanup(locks.Close)
	return system{"Consul", figures.CPUOf(agent.PID())}, locks
}

// checkLocks makes two callers take turns with one lock. Without exclusive locks, the comparison would be meaningless.
func (t *trial) checkLocks(name string, locks Locks) {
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
			t.Fatalf("%s, step %d: got %v and %v, want %v", name, i, got, err, step.want)
		}
	}
}
