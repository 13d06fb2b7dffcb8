//go:build system || long

package crash

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A wallet is a grain that pays other wallets with messages.
type wallet struct{ Cents, Got int64 }

type transfer struct {
	To    string
	Cents int64
}

const (
	walletCount = 30
	walletStart = 1000
)

var (
	walletFill = grains.Write[int64, int64]("Wallet", "Fill")
	walletGive = grains.Write[transfer, int64]("Wallet", "Give")
	walletLook = grains.Read[struct{}, wallet]("Wallet", "Look")
)

func (w *wallet) Fill(_ *grains.Turn, cents int64) (int64, error) {
	w.Cents += cents
	w.Got++
	return w.Cents, nil
}

func (w *wallet) Give(t *grains.Turn, to transfer) (int64, error) {
	w.Cents -= to.Cents
	walletFill.Send(t, to.To, to.Cents)
	return w.Cents, nil
}

func (w *wallet) Look(*grains.View, struct{}) (wallet, error) { return *w, nil }

func wallets() *grains.Kind {
	return grains.New("Wallet", grains.OnWrite(walletFill, (*wallet).Fill), grains.OnWrite(walletGive, (*wallet).Give), grains.OnRead(walletLook, (*wallet).Look))
}

func walletKey(i int) string { return fmt.Sprint("wallet-", i%walletCount) }

// sumWallets returns the total balance of all wallets, and the number of payments that have
// arrived.
func sumWallets(t *testing.T, c *client.Client) (cents, payments int64) {
	t.Helper()
	for i := range walletCount {
		w, err := walletLook.Call(t.Context(), c, walletKey(i), struct{}{})
		if err != nil {
			t.Fatal(err)
		}
		cents, payments = cents+w.Cents, payments+w.Got-1
	}
	return cents, payments
}

// quern runs a quern command and returns its output.
func quern(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binary(t), args...).CombinedOutput()
	if err != nil {
		t.Fatalf("quern %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// traffic is a set of goroutines that increment their own counters and make payments until the
// channel traffic.stop is closed.
type traffic struct {
	stop  chan struct{}
	group sync.WaitGroup
	// These fields hold each counter's last acknowledged value, and the number of acknowledged
	// payments.
	acked [4]atomic.Int64
	paid  atomic.Int64
}

func startTraffic(t *testing.T, c *client.Client) *traffic {
	t.Helper()
	l := &traffic{stop: make(chan struct{})}
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-l.stop; cancel() }()
	for i := range l.acked {
		l.group.Go(func() {
			for {
				n, err := c.Counter(fmt.Sprint("load-", i)).Add(ctx, 1)
				if err != nil {
					return // the node was killed
				}
				l.acked[i].Store(n)
			}
		})
		l.group.Go(func() {
			for n := i; ; n++ {
				if _, err := walletGive.Call(ctx, c, walletKey(n), transfer{walletKey(n * 7), int64(n % 10)}); err != nil {
					return
				}
				l.paid.Add(1)
			}
		})
	}
	return l
}

// TestRestoreBackup backs up a node under load, kills the node, deletes the node's data directory
// and restores the backup. Every write that was acknowledged before the last backup must be
// present, and no payment may be debited without being credited.
func TestRestoreBackup(t *testing.T) {
	t.Parallel()
	data, backups := dataFolder(t), filepath.Join(t.TempDir(), "backups")
	args := []string{"--listen", addr(t), "--shards", "16", "--backup-dir", backups, "--backup-every", "0"}
	node := serveBank(t, data, args...)
	ready(t, node)
	c := dial(t, args[1])
	for i := range walletCount {
		if _, err := walletFill.Call(t.Context(), c, walletKey(i), walletStart); err != nil {
			t.Fatal(err)
		}
	}
	l := startTraffic(t, c)
	var before [len(l.acked)]int64
	for round := range 4 {
		for l.paid.Load() < int64(200*(round+1)) {
			time.Sleep(time.Millisecond)
		}
		for i := range before {
			before[i] = l.acked[i].Load()
		}
		quern(t, "backup", "--addr", args[1])
	}
	node.Kill()
	close(l.stop)
	l.group.Wait()
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	if out := quern(t, "restore", backups, "--data", data); !strings.Contains(out, "quern grain resume") {
		t.Errorf("restore says %q", out)
	}
	node = serveBank(t, data, args...)
	ready(t, node)
	c = dial(t, args[1])
	for i := range before {
		got, err := c.Counter(fmt.Sprint("load-", i)).Get(t.Context())
		if err != nil || got < before[i] || got > l.acked[i].Load()+1 {
			t.Errorf("counter %d has %d, %d was acknowledged before the backup and %d in the end, %v", i, got, before[i], l.acked[i].Load(), err)
		}
	}
	cents, payments := sumWallets(t, c)
	if cents > walletCount*walletStart {
		t.Errorf("the wallets have %d cents", cents)
	}
	quern(t, "grain", "resume", "--addr", args[1])
	for cents != walletCount*walletStart {
		more, arrived := sumWallets(t, c)
		if more > walletCount*walletStart || arrived < payments {
			t.Fatalf("the wallets have %d cents by %d payments, had %d by %d", more, arrived, cents, payments)
		}
		cents = more
	}
	stop(t, node)
}

// TestOthersGoOn checks that the clients of a lost node can continue with the restored node, using
// their old sessions and locks. No write may be applied twice, and leases that are not in the
// backup must be rejected.
func TestOthersGoOn(t *testing.T) {
	t.Parallel()
	data, backups := dataFolder(t), filepath.Join(t.TempDir(), "backups")
	args := []string{"--listen", addr(t), "--shards", "16", "--backup-dir", backups, "--backup-every", "0"}
	node := serve(t, data, args...)
	ready(t, node)
	ctx := t.Context()
	old := dial(t, args[1]) // this client's session is in the backup
	count := func(c *client.Client, key string, times int) (last int64) {
		t.Helper()
		for range times {
			n, err := c.Counter(key).Add(ctx, 1)
			if err != nil {
				t.Fatal(err)
			}
			last = n
		}
		return last
	}
	acquire := func(c *client.Client, key string) *handles.Lease {
		t.Helper()
		lease, err := c.Lock(key).Acquire(ctx, handles.LockOptions{TTL: time.Hour, Wait: -1})
		if err != nil {
			t.Fatal(err)
		}
		return lease
	}
	renew := func(lease *handles.Lease, key string) error {
		return old.Invoke(ctx, &handles.Operation{
			Method: invoke.LockRenew, Key: key, Reply: new(quernv1.LockServiceRenewResponse),
			Request: &quernv1.LockServiceRenewRequest{Key: key, Token: lease.Token(), Ttl: durationpb.New(time.Hour)},
		})
	}
	count(old, "visits", 50)
	held := acquire(old, "held")
	passed := acquire(old, "passed")
	quern(t, "backup", "--addr", args[1])
	// None of the following changes is in the backup.
	count(old, "visits", 2000)
	young := dial(t, args[1])
	count(young, "visits", 50)
	if err := passed.Release(ctx); err != nil {
		t.Fatal(err)
	}
	next, late := acquire(young, "passed"), acquire(young, "late")
	put, err := young.Map("entry").Put(ctx, []byte("1"), handles.PutOptions{})
	if err != nil {
		t.Fatal(err)
	}
	node.Kill()
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	waiting := make(chan int64, 1)
	go func() { // this call is in flight while the node is down
		n, _ := old.Counter("visits").Add(ctx, 1)
		waiting <- n
	}()
	quern(t, "restore", backups, "--data", data)
	node = serve(t, data, args...)
	ready(t, node)

	if n := <-waiting; n != 51 {
		t.Errorf("the add that waited for the node has made %d", n)
	}
	if n := count(old, "visits", 9); n != 60 {
		t.Errorf("the client of before the backup is at %d, want 60", n)
	}
	if n := count(young, "visits", 10); n != 70 {
		t.Errorf("the client of after the backup is at %d, want 70", n)
	}
	if err := renew(held, "held"); err != nil {
		t.Errorf("a lock that the backup has: %v", err)
	}
	for name, lease := range map[string]*handles.Lease{"passed": next, "late": late} {
		if err := renew(lease, name); !errors.Is(err, failure.NotHolder) {
			t.Errorf("the lock %s, which the backup does not know: %v", name, err)
		}
	}
	if again := acquire(old, "late"); again.Token() <= late.Token() {
		t.Errorf("the new fencing token %d is not above %d", again.Token(), late.Token())
	}
	guard := handles.Guard{Lock: "late", Token: late.Token() + 1<<40}
	if _, err := old.Counter("guarded").Guarded(guard).Add(ctx, 1); err != nil {
		t.Error(err)
	}
	if _, err := young.Counter("guarded").Guarded(late.Guard()).Add(ctx, 1); !errors.Is(err, failure.FencedToken) {
		t.Errorf("a write under the token of before: %v", err)
	}
	if again, err := young.Map("entry").Put(ctx, []byte("2"), handles.PutOptions{}); err != nil || again <= put {
		t.Errorf("the entry's version is %d, was %d, %v", again, put, err)
	}
	stop(t, node)
}
