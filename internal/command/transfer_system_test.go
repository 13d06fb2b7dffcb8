//go:build system

package command

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/transfer/keyfile"
)

// busy generates background writes until the test ends. It does not touch the keys that the
// test compares.
func busy(t *testing.T, nodes ...*quern.Node) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	for _, n := range nodes {
		for i := range 4 {
			all.Go(func() {
				pace := time.NewTicker(5 * time.Millisecond) // leave CPU for the other tests
				defer pace.Stop()
				for at := 0; ctx.Err() == nil; at++ { // errors do not matter to this test
					<-pace.C
					key := fmt.Sprint("other/", i, at%500)
					_, _ = n.Counter(key).IdempotencyKey(fmt.Sprint(at)).Add(ctx, 1)
					_, _ = n.Map(key).Put(ctx, []byte(key), handles.PutOptions{})
				}
			})
		}
	}
	t.Cleanup(func() {
		cancel()
		all.Wait()
	})
}

// makeKeys creates keys that together have every type of record that an export includes. The keys
// contain characters that are easy to mishandle.
func makeKeys(t *testing.T, n *quern.Node) {
	t.Helper()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Error(err)
		}
	}
	var all sync.WaitGroup
	defer all.Wait()
	for i := range 150 {
		key := fmt.Sprintf("t/%d%s", i, []string{"", "\n", `"quoted"`, "=1+1", "ä😀", "\u2028", " "}[i%7])
		all.Go(func() {
			must(n.Counter(key).Set(t.Context(), int64(i)<<40-500))
			must(n.Map(key).Put(t.Context(), []byte{byte(i)}, handles.PutOptions{TTL: time.Duration(i%2) * time.Hour}))
			if i%3 == 0 {
				must(n.Counter(key).Expire(t.Context(), time.Hour))
				must(n.Lock(key).Grant(t.Context(), handles.LockOptions{Owner: key, TTL: time.Hour}))
			}
		})
	}
	must(n.Counter("t/once").IdempotencyKey("a").Add(t.Context(), 1))
	must(n.Counter("t/once").IdempotencyKey("b").Add(t.Context(), -1)) // the counter is 0 but has stored results
	must(n.Map("t/gone").IdempotencyKey("a").Put(t.Context(), []byte("x"), handles.PutOptions{}))
	must(n.Map("t/gone").IdempotencyKey("b").Delete(t.Context()))
	must(n.Map("t/guarded").Guarded(handles.Guard{Lock: "free", Token: 1 << 60}).Put(t.Context(), []byte("x"), handles.PutOptions{}))
	txn := n.Txn("{t/txn}").IdempotencyKey("a")
	txn.CounterAdd("{t/txn}", 1)
	must(nil, txn.Commit(t.Context()))
	for i := range 10 {
		must(noteWrite.IdempotencyKey(fmt.Sprint(i)).Call(t.Context(), n, "t/large", (1<<20-100)*(i/9)))
	}
	for i := range 40 {
		to := fmt.Sprint("t/", (i+1)%40)
		if i == 5 {
			to = "t/closed"
		}
		if i == 6 {
			to = "later"
		}
		all.Go(func() { must(pursePay.IdempotencyKey("p").Call(t.Context(), n, fmt.Sprint("t/", i), pay{to, 10})) })
	}
}

func cents(t *testing.T, n *quern.Node) (sum, payments int64) {
	t.Helper()
	for i := range 40 {
		p, err := purseGet.Call(t.Context(), n, fmt.Sprint("t/", i), struct{}{})
		if err != nil {
			t.Fatal(err)
		}
		sum, payments = sum+p.Cents, payments+p.Payments
	}
	return sum, payments
}

// TestTransfer exports keys and imports them into a node that has a different store and a
// different number of shards. Every key must be identical on that node, and must behave as it
// would have on the original node.
func TestTransfer(t *testing.T) {
	from := openPurses(t, quern.Config{Store: quern.StoreEmbedded, DataDir: t.TempDir()})
	if err := from.PauseGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	makeKeys(t, from)
	for name, config := range map[string]quern.Config{
		"postgres": {Store: testservice.Postgres(t).URL(), Shards: 16},
		"memory":   {Store: quern.StoreMemory, Shards: 1},
	} {
		t.Run(name, func(t *testing.T) {
			to := openPurses(t, config)
			busy(t, from, to)
			file := filepath.Join(t.TempDir(), "keys.jsonl.gz")
			command(t, 0, from, "export", "--prefix", "t/", file)
			want := keysOf(t, from, "t/")
			if said := command(t, 0, to, "import", file); !strings.Contains(said, "grains are paused") || !strings.Contains(said, " added") {
				t.Error(said)
			}
			equalKeys(t, keysOf(t, to, "t/"), want)
			if said := command(t, 0, to, "import", file); !strings.HasPrefix(said, fmt.Sprintf("0 added, %d unchanged\n", len(want))) {
				t.Errorf("the same import again: %s", said)
			}
			equalKeys(t, keysOf(t, to, "t/"), want)
			goesOn(t, to)
		})
	}
}

// goesOn keeps using the keys after an import, and checks that nothing is applied twice and that
// no version or token decreases.
func goesOn(t *testing.T, n *quern.Node) {
	t.Helper()
	if v, err := n.Counter("t/once").IdempotencyKey("b").Add(t.Context(), -1); v != 0 || err != nil {
		t.Errorf("a repeat of an add: %d, %v", v, err)
	}
	if v, err := n.Counter("t/once").Get(t.Context()); v != 0 || err != nil {
		t.Errorf("a repeat counts again: %d, %v", v, err)
	}
	if _, err := n.Map("t/guarded").Guarded(handles.Guard{Lock: "free", Token: 1<<60 - 1}).Put(t.Context(), nil, handles.PutOptions{}); !isReason(err, failure.FencedToken) {
		t.Errorf("a put under a lower token: %v", err)
	}
	before, err := n.Map("t/0").Get(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	after, err := n.Map("t/0").Put(t.Context(), nil, handles.PutOptions{})
	if err != nil || after <= before.Version {
		t.Errorf("version %d follows %d, %v", after, before.Version, err)
	}
	if _, payments := cents(t, n); payments != 0 {
		t.Errorf("%d payments were delivered before the grains were resumed", payments)
	}
	if err := n.ResumeGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	look := time.NewTicker(5 * time.Millisecond)
	defer look.Stop()
	for { // the payment to the closed purse and the delayed payment stay pending
		sum, payments := cents(t, n)
		if sum == -20 && payments == 38 {
			return
		}
		if payments > 38 {
			t.Fatalf("%d cents by %d payments", sum, payments)
		}
		<-look.C
	}
}

func isReason(err error, r failure.Reason) bool {
	e, ok := err.(*failure.Error)
	return ok && e.Reason == r
}

// TestImportResumes kills two concurrent imports halfway, and checks that repeating the import
// writes the remaining keys.
func TestImportResumes(t *testing.T) {
	from := openPurses(t, quern.Config{Store: quern.StoreMemory})
	to := openPurses(t, quern.Config{Store: quern.StoreEmbedded, DataDir: t.TempDir(), Shards: 8})
	const keys = 40_000
	names := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprintf("t/%05d", i)
	}
	for some := range slices.Chunk(names, 10_000) {
		if _, err := handles.AddMany(t.Context(), from, some, nil); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(t.TempDir(), "keys.jsonl")
	command(t, 0, from, "export", file)
	want := keysOf(t, from, "t/")
	var both sync.WaitGroup
	for range 2 {
		p := program(t, "import", file, "--addr", to.GRPCAddr())
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
		both.Go(func() {
			for change, err := range to.Counter(names[0]).Watch(t.Context()) {
				if err != nil || change.Value > 0 {
					break
				}
			}
			_ = p.Process.Kill()
			_ = p.Wait() // the process was killed
		})
	}
	both.Wait()
	t.Logf("%d of %d keys are there", len(keysOf(t, to, "t/")), keys)
	command(t, 0, to, "import", file)
	equalKeys(t, keysOf(t, to, "t/"), want)
}

// TestTransferWhileANodeLeaves checks that an import and an export fail over to another node of
// the cluster.
func TestTransferWhileANodeLeaves(t *testing.T) {
	const keys = 20_000
	text := keyfile.AppendHeader(nil, keyfile.Header{Epoch: 1, Time: time.Now()})
	for i := range keys {
		text = fmt.Appendf(text, `{"kind":"counter","key":"k%05d","value":%d}`+"\n", i, i+1)
	}
	file := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(file, keyfile.AppendEnd(text, keyfile.Header{}, keys), 0o600); err != nil {
		t.Fatal(err)
	}
	consul, store := testservice.Consul(t, consulproc.Options{}).Addr(), testservice.Postgres(t).URL()
	nodes := make([]*quern.Node, 3)
	var opening sync.WaitGroup
	for i := range nodes {
		opening.Go(func() {
			nodes[i] = openPurses(t, quern.Config{Consul: consul, Cluster: "test", Node: fmt.Sprint("n", i), Store: store, Shards: 32})
		})
	}
	opening.Wait()
	leaves := func(i int, when string) {
		for change, err := range nodes[2].Counter(when).Watch(t.Context()) {
			if err != nil || change.Value > 0 {
				break
			}
		}
		if err := nodes[i].Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
	addrs := nodes[0].GRPCAddr() + "," + nodes[1].GRPCAddr() + "," + nodes[2].GRPCAddr()
	var leaving sync.WaitGroup
	leaving.Go(func() { leaves(0, "k00000") })
	var said bytes.Buffer
	if code := Run(t.Context(), []string{"import", file, "--addr", addrs}, &said, &said); code != 0 || said.String() != "20000 added\n" {
		t.Errorf("exit code %d: %s", code, &said)
	}
	leaving.Wait()
	leaving.Go(func() { leaves(1, "k00000") })
	said.Reset()
	if code := Run(t.Context(), []string{"export", file, "--addr", addrs}, &said, &said); code != 0 {
		t.Fatalf("exit code %d: %s", code, &said)
	}
	leaving.Wait()
	exported, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	got, want := strings.Split(string(exported), "\n"), strings.Split(string(text), "\n")
	equalKeys(t, got[1:len(got)-2], want[1:len(want)-1])
}
