//go:build long

package long

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestTransferOfAMillionKeys exports keys under load, and imports the keys into a node on
// PostgreSQL with a different number of shards. The import runs three times. The test interrupts
// the first import by killing the command, and the second import by killing the receiving node.
// After the third import, both nodes must have the same keys.
func TestTransferOfAMillionKeys(t *testing.T) {
	const counters, others = 850_000, 50_000 // plain counters, and keys of each other sort: entries, locks, and counters with a stored result
	binary, err := nodeproc.Build(t.Context(), t.TempDir(), false)
	if err != nil {
		t.Fatal(err)
	}
	source, target := t.TempDir(), t.TempDir()
	store := testservice.Postgres(t).URL()
	from := serveNode(t, binary, source)
	to := serveNode(t, binary, target, "--store", store, "--shards", "16")
	name := func(i int) string { return fmt.Sprintf("t/%07d", i) }
	keys := make([]string, counters)
	for i := range keys {
		keys[i] = name(i)
	}
	for some := range slices.Chunk(keys, 10_000) {
		if _, err := handles.AddMany(t.Context(), from, some, nil); err != nil {
			t.Fatal(err)
		}
	}
	parallel(t, 0, others, func(i int) error {
		_, err := from.Map(name(i)).Put(t.Context(), []byte{byte(i), 'x'}, handles.PutOptions{})
		if err == nil {
			_, err = from.Lock(name(i)).Grant(t.Context(), handles.LockOptions{Owner: "me", TTL: time.Hour})
		}
		if err == nil {
			_, err = from.Counter("t/once"+strconv.Itoa(i)).IdempotencyKey("a").Add(t.Context(), 5)
		}
		return err
	})
	under(t, from.Client, to.Client)

	quernTo := func(n *served, args ...string) *nodeproc.Process {
		t.Helper()
		p, err := nodeproc.Start(binary, append(args, "--addr", n.GRPC)...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.Kill)
		return p
	}
	ends := func(p *nodeproc.Process) {
		t.Helper()
		if code, err := p.Wait(t.Context()); code != 0 || err != nil {
			t.Fatalf("exit code %d, %v: %s", code, err, p.Stderr())
		}
	}
	arrives := func(i int) {
		t.Helper()
		for change, err := range to.Counter(name(i)).Watch(t.Context()) {
			if err != nil {
				t.Fatal(err)
			}
			if change.Value > 0 {
				return
			}
		}
	}
	first, second := filepath.Join(t.TempDir(), "first"), filepath.Join(t.TempDir(), "second")
	ends(quernTo(from, "export", "--prefix", "t/", first))
	killed := quernTo(to, "import", first)
	arrives(counters / 4)
	killed.Kill()
	cut := quernTo(to, "import", first)
	arrives(counters / 2)
	to.Kill()
	cut.Kill()
	to = serveNode(t, binary, target, "--store", store, "--shards", "16")
	last := quernTo(to, "import", first)
	ends(last)
	t.Logf("the last import: %s", last.Stdout())
	ends(quernTo(to, "export", "--prefix", "t/", second))
	if n := equalFiles(t, first, second); n != counters+3*others {
		t.Errorf("%d keys are equal, want %d", n, counters+3*others)
	}
}

// served is a running node and a client of it.
type served struct {
	*nodeproc.Process
	nodeproc.Node
	*client.Client
}

func serveNode(tb testing.TB, binary, data string, args ...string) *served {
	tb.Helper()
	p, err := nodeproc.Serve(binary, data, append(args, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--node", "n")...)
	if err != nil {
		tb.Fatal(err)
	}
	return connect(tb, p)
}

// connect waits until a node is ready, and dials it. The node is killed when the test ends.
func connect(tb testing.TB, p *nodeproc.Process) *served {
	tb.Helper()
	tb.Cleanup(p.Kill)
	n, err := p.Ready(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}
	c, err := client.Dial(tb.Context(), n.GRPC)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	return &served{p, n, c}
}

// This helper keeps the nodes under load by writing to unrelated keys until the test ends.
func under(t *testing.T, all ...*client.Client) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	for _, c := range all {
		for i := range 8 {
			callers.Go(func() {
				for at := 0; ctx.Err() == nil; at++ {
					_, err := c.Counter(fmt.Sprint("other/", i, at%1000)).Add(ctx, 1)
					if err != nil { // the client's node was killed
						return
					}
				}
			})
		}
	}
	t.Cleanup(func() {
		cancel()
		callers.Wait()
	})
}

// equalFiles checks that two exports are equal except for their first and last lines, and returns
// the number of lines that were compared.
func equalFiles(t *testing.T, first, second string) (n int) {
	t.Helper()
	open := func(path string) *bufio.Scanner {
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() })
		return bufio.NewScanner(f)
	}
	a, b := open(first), open(second)
	for line := 1; a.Scan(); line++ {
		if !b.Scan() {
			t.Fatalf("line %d is missing", line)
		}
		if strings.HasPrefix(a.Text(), `{"quern_export"`) {
			continue
		}
		if a.Text() != b.Text() {
			t.Fatalf("line %d is\n%s\nwant\n%s", line, b.Text(), a.Text())
		}
		n++
	}
	if b.Scan() {
		t.Errorf("there is more: %s", b.Text())
	}
	return n
}
