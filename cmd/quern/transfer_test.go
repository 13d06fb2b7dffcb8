package main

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
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/access"
	"github.com/quern-io/quern/internal/keyfile"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

type (
	purse struct{ Cents, Payments int64 }
	pay   struct {
		To    string
		Cents int64
	}
)

var (
	purseTake = grains.Write[int64, int64]("Purse", "Take")
	pursePay  = grains.Write[pay, int64]("Purse", "Pay")
	purseGet  = grains.Read[struct{}, purse]("Purse", "Get")
)

// purses returns a kind whose grains are purses that pay each other with messages. The purse
// t/closed refuses all payments.
func purses() *grains.Kind {
	return grains.New("Purse",
		grains.OnWrite(purseTake, func(p *purse, t *grains.Turn, cents int64) (int64, error) {
			if t.Key() == "t/closed" {
				return 0, failure.Refusal("CLOSED")
			}
			p.Cents += cents
			p.Payments++
			return p.Cents, nil
		}),
		grains.OnWrite(pursePay, func(p *purse, t *grains.Turn, in pay) (int64, error) {
			p.Cents -= in.Cents
			if in.To == "later" {
				purseTake.Send(t, t.Key(), in.Cents, grains.After(time.Hour))
				return p.Cents, nil
			}
			purseTake.Send(t, in.To, in.Cents)
			return p.Cents, nil
		}),
		grains.OnRead(purseGet, func(p *purse, _ *grains.View, _ struct{}) (purse, error) { return *p, nil }),
	)
}

// A note is a state that can be as large as a grain allows. The kind Note also returns large
// replies.
type note struct{ Text string }

var noteWrite = grains.Write[int, string]("Note", "Write")

func notes() *grains.Kind {
	return grains.New("Note", grains.OnWrite(noteWrite, func(n *note, _ *grains.Turn, size int) (string, error) {
		n.Text = strings.Repeat("x", size)
		return strings.Repeat("y", 60_000), nil
	}))
}

func openPurses(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	config.Kinds, config.Listen = append(config.Kinds, purses(), notes()), "127.0.0.1:0"
	n, err := quern.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// command runs a command against a node, checks the exit code, and returns the command's
// output.
func command(t *testing.T, code int, node *quern.Node, args ...string) string {
	t.Helper()
	var stdout, stderr bytes.Buffer
	if got := run(t.Context(), append(args, "--addr", node.GRPCAddr()), &stdout, &stderr); got != code {
		t.Fatalf("%v: exit code %d, want %d\n%s%s", args, got, code, &stdout, &stderr)
	}
	return stdout.String() + stderr.String()
}

// keysOf returns the lines of an export, without the first line and the last line.
func keysOf(t *testing.T, node *quern.Node, prefix string) []string {
	t.Helper()
	args := []string{"export", "--addr", node.GRPCAddr()}
	if prefix != "" {
		args = append(args, "--prefix", prefix)
	}
	var stdout, stderr bytes.Buffer
	if code := run(t.Context(), args, &stdout, &stderr); code != 0 {
		t.Fatalf("exit code %d: %s", code, &stderr)
	}
	lines := strings.Split(strings.TrimSpace(stdout.String()), "\n")
	return lines[1 : len(lines)-1]
}

func equalKeys(t *testing.T, got, want []string) {
	t.Helper()
	for i := range max(len(got), len(want)) {
		if i >= len(got) || i >= len(want) || got[i] != want[i] {
			t.Fatalf("%d keys, want %d; they differ at %d:\n%s\nwant\n%s", len(got), len(want), i, got[i:min(i+1, len(got))], want[i:min(i+1, len(want))])
		}
	}
}

// busy generates background writes until the test ends. It does not touch the keys that the
// test compares.
func busy(t *testing.T, nodes ...*quern.Node) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	for _, n := range nodes {
		for i := range 4 {
			all.Go(func() {
				pace := time.NewTicker(time.Millisecond) // leave CPU for the other tests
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
		must(noteWrite.Once(fmt.Sprint(i)).Call(t.Context(), n, "t/large", (1<<20-100)*(i/9)))
	}
	for i := range 40 {
		to := fmt.Sprint("t/", (i+1)%40)
		if i == 5 {
			to = "t/closed"
		}
		if i == 6 {
			to = "later"
		}
		all.Go(func() { must(pursePay.Once("p").Call(t.Context(), n, fmt.Sprint("t/", i), pay{to, 10})) })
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
	clearEnv(t)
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
	clearEnv(t)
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
	clearEnv(t)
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
	if code := run(t.Context(), []string{"import", file, "--addr", addrs}, &said, &said); code != 0 || said.String() != "20000 added\n" {
		t.Errorf("exit code %d: %s", code, &said)
	}
	leaving.Wait()
	leaving.Go(func() { leaves(1, "k00000") })
	said.Reset()
	if code := run(t.Context(), []string{"export", "--addr", addrs}, &said, &said); code != 0 {
		t.Fatalf("exit code %d: %s", code, &said)
	}
	leaving.Wait()
	got, want := strings.Split(said.String(), "\n"), strings.Split(string(text), "\n")
	equalKeys(t, got[1:len(got)-2], want[1:len(want)-1])
}

// TestImportRefuses checks that an invalid file is reported before anything is written.
func TestImportRefuses(t *testing.T) {
	clearEnv(t)
	n := openPurses(t, quern.Config{Store: quern.StoreMemory})
	if _, err := n.Counter("a").Set(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	const head, end, b = `{"quern_export":1}`, `{"quern_export":"end"}`, `{"kind":"counter","key":"b","value":2}`
	for _, tt := range []struct {
		lines []string
		args  string
		code  int
		says  string
	}{
		{[]string{head, b, `{"kind":"counter","key":"a","value":2}`, end}, "", 1, `nothing was written: 1 of 2 keys already exist with different contents, such as counter "a"; use --overwrite to replace them`},
		{[]string{head, b, `{"kind":"counter","key":"a","value":2}`, end}, "--dry-run", 0, "1 added, 1 with different contents"},
		{[]string{head, b, `{"kind":"counter","key":"c","value":x}`, end}, "", 1, "line 3: x: not a 64-bit integer"},
		{[]string{head, b, `{"kind":"lock","key":"c","holders":[{"owner":"","token":"5","ttl_ms":5}]}`, end}, "", 1, `line 3: lock "c": the imported state is not a valid lock`},
		{[]string{head, b, `{"kind":"Nobody","key":"c","state":{}}`, end}, "", 1, "does not serve kind Nobody"},
		{[]string{head, b, `{"kind":"Purse","key":"c","state":{"Cents":"x"}}`, end}, "", 1, `line 3: Purse "c": `},
		{[]string{head, b, `{"kind":"map","key":"c","text":"x","version":"9999999999999999999"}`, end}, "", 1, "line 3"},
		{[]string{head, b}, "", 1, "the file is truncated: its last line is missing; use --cut to import it up to that point"},
		{[]string{b, end}, "", 1, "line 1: missing header line"},
	} {
		file := filepath.Join(t.TempDir(), "keys")
		if err := os.WriteFile(file, []byte(strings.Join(tt.lines, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
		if said := command(t, tt.code, n, append([]string{"import", file}, strings.Fields(tt.args)...)...); !strings.Contains(said, tt.says) {
			t.Errorf("%v\n%s\nwant %s", tt.lines, said, tt.says)
		}
		equalKeys(t, keysOf(t, n, ""), []string{`{"kind":"counter","key":"a","value":1}`})
	}
}

// TestTransferByRights checks that a user can import only the keys that the user may write.
func TestTransferByRights(t *testing.T) {
	clearEnv(t)
	n := openPurses(t, quern.Config{
		Store: quern.StoreEmbedded, DataDir: t.TempDir(),
		Access: writeFile(t, "access.yaml", `enforce: true
users:
  shop:
    secrets: `+access.Digest("secret")+`
    rights: ["write counter t/*", "write Purse t/*"]
  reader:
    secrets: `+access.Digest("eye")+`
    rights: ["read counter *"]
`),
	})
	lines := func(keys ...string) string {
		text := keyfile.AppendHeader(nil, keyfile.Header{Epoch: 1, Time: time.Now()})
		text = append(text, strings.Join(keys, "\n")...)
		return writeFile(t, "keys", string(keyfile.AppendEnd(append(text, '\n'), keyfile.Header{}, len(keys))))
	}
	const own, purse, other = `{"kind":"counter","key":"t/1","value":1}`, `{"kind":"Purse","key":"t/1","state":{"Cents":1}}`, `{"kind":"counter","key":"u","value":1}`
	const publisher = `{"quern_export":2}` + "\n" + `{"kind":"Purse","key":"t/1","collections":[{"name":"f.subscribers","key_type":"uint,string,string,string"}]}`
	for _, tt := range []struct {
		token string
		args  []string
		code  int
		says  string
	}{
		{"secret", []string{"import", lines(own)}, 0, "1 added\n"},
		{"secret", []string{"import", lines(own, other)}, 1, "DENIED: nothing was written: write counter u"},
		{"secret", []string{"import", lines(purse)}, 1, "quern grain pause"},
		{"secret", []string{"import", lines(publisher)}, 1, "DENIED: nothing was written: write *"},
		{"secret", []string{"export", "--prefix", "t/", "--kind", "counter"}, 0, own},
		{"secret", []string{"export", "--kind", "counter"}, 1, "DENIED: read counter *"},
		{"eye", []string{"import", lines(own)}, 1, "DENIED: nothing was written: write counter t/1"},
		{"eye", []string{"export", "--kind", "counter"}, 0, own},
		{"eye", []string{"export"}, 1, "DENIED: read *"},
	} {
		t.Setenv("QUERN_TOKEN", tt.token)
		if said := command(t, tt.code, n, tt.args...); !strings.Contains(said, tt.says) {
			t.Errorf("%v by %s\n%s\nwant %s", tt.args, tt.token, said, tt.says)
		}
	}
	t.Setenv("QUERN_TOKEN", "secret")
	if err := n.PauseGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	if said := command(t, 0, n, "import", lines(purse)); said != "1 added\n" {
		t.Error(said)
	}
}
