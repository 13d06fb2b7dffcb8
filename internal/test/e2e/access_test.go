//go:build system

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// accessFile writes an access file with one user.
func accessFile(tb testing.TB, path string, tokens []string, rights ...string) {
	tb.Helper()
	text := "enforce: true\nusers:\n  shop:\n    secrets:\n"
	for _, token := range tokens {
		text += "      - " + access.Digest(token) + "\n"
	}
	if err := os.WriteFile(path, []byte(text+`    rights: ["`+strings.Join(rights, `", "`)+"\"]\n"), 0o600); err != nil {
		tb.Fatal(err)
	}
}

// guardedNode opens a node with the given access file.
func guardedNode(t *testing.T, path string) *quern.Node {
	t.Helper()
	n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Access: path})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	return n
}

// TestSecretsAreReplaced rotates a token while a program uses the token. No operation may fail or
// be applied twice, and the program's watch must continue.
func TestSecretsAreReplaced(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one"}, "write counter *")
	n := guardedNode(t, path)
	var token atomic.Pointer[string]
	token.Store(new("one"))
	c, err := client.DialWith(t.Context(), n.GRPCAddr(), client.Options{Token: func() (string, error) { return *token.Load(), nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var all sync.WaitGroup
	var done, seen atomic.Int64
	for range 4 {
		all.Go(func() {
			for ctx.Err() == nil {
				if _, err := c.Counter("k").Add(t.Context(), 1); err != nil {
					t.Error(err)
					return
				}
				done.Add(1)
				time.Sleep(5 * time.Millisecond) // leave CPU for the other tests
			}
		})
	}
	all.Go(func() {
		for e, err := range c.Counter("k").Watch(ctx) {
			if err != nil && !errors.Is(err, failure.Canceled) {
				t.Error(err)
			}
			seen.Store(e.Value)
		}
	})
	until := func(what string, is func() bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); !is(); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("not within a minute: %s", what)
			}
		}
	}
	knows := func(token string) bool {
		one, err := client.DialWith(t.Context(), n.GRPCAddr(), client.Options{Unary: true, Token: func() (string, error) { return token, nil }})
		if err != nil {
			t.Fatal(err)
		}
		defer one.Close()
		_, err = one.Counter("other").Get(t.Context())
		return err == nil
	}
	accessFile(t, path, []string{"one", "two"}, "write counter *")
	until("the second secret counts", func() bool { return knows("two") })
	token.Store(new("two"))
	time.Sleep(3 * time.Second)
	accessFile(t, path, []string{"two"}, "write counter *")
	until("the first secret counts no more", func() bool { return !knows("one") })
	before := done.Load()
	until("the program goes on, and its watch", func() bool { return done.Load() > before+100 && seen.Load() > before+100 })
	stop()
	all.Wait()
	if v, err := n.Counter("k").Get(t.Context()); v != done.Load() || err != nil {
		t.Errorf("%d adds, and the counter is %d, %v", done.Load(), v, err)
	}
}

// TestEmbeddedCallersMayDoEverything checks that rights do not apply to in-process callers. A
// network client without the right is denied, and the error names the right.
func TestEmbeddedCallersMayDoEverything(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one"}, "write counter a*", "read map *")
	n := guardedNode(t, path)
	if _, err := n.Counter("b").Add(t.Context(), 1); err != nil {
		t.Error(err)
	}
	c, err := client.DialWith(t.Context(), n.GRPCAddr(), client.Options{Token: func() (string, error) { return "one", nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for key, want := range map[string]string{"a": "", "b": "quern: DENIED: write counter b", "c": "quern: DENIED: write counter c"} {
		_, err := c.Counter(key).Add(t.Context(), 1)
		if err != nil && err.Error() != want || err == nil && want != "" {
			t.Errorf("%s: %v", key, err)
		}
	}
	_, err = handles.AddMany(t.Context(), c, []string{"a", "b"}, nil)
	if many, ok := errors.AsType[*handles.ManyError](err); !ok || len(many.Failed) != 1 || !errors.Is(many.Failed[0].Err, failure.Denied) {
		t.Errorf("of several keys: %v", err)
	}
	if _, err := n.Counter("b").Get(t.Context()); err != nil {
		t.Error(err)
	}
}

// TestAccessFileIsChecked checks that a node does not start with an invalid access file.
func TestAccessFileIsChecked(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	for text, says := range map[string]string{"": "the file is empty", "enforce: true\n": "the file has no users", "users:\n  a: {right: x}\n": "line 2: user a has no field"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		n, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Access: path})
		if err == nil {
			_ = n.Close(t.Context())
		}
		if !errors.Is(err, quern.ErrConfig) || !strings.Contains(err.Error(), path+": ") || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// TestSecureLeavesNothingOpen checks that secure mode requires an access file and TLS, and forbids
// plain text.
func TestSecureLeavesNothingOpen(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one"}, "write counter *")
	right := secure(quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Access: path, Secure: true}, certified(t, ""))
	n, err := quern.Open(t.Context(), right)
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Close(t.Context()); err != nil {
		t.Error(err)
	}
	free, plain, bare := right, right, right
	free.Access = ""
	plain.AllowPlaintext = true
	bare.TLSCert = ""
	bare.TLSKey = ""
	bare.TLSCA = ""
	for i, cfg := range []quern.Config{free, plain, bare} {
		if n, err := quern.Open(t.Context(), cfg); !errors.Is(err, quern.ErrConfig) || !strings.Contains(err.Error(), "secure mode requires") {
			t.Errorf("%d: %v, %v", i, n, err)
		}
	}
}

// TestClusterEnforcesRights gives each node an access file in a rolling restart. The cluster must
// enforce rights once the last node has its file. During the restart, no operation may fail or be
// applied twice. Afterwards, a caller cannot bypass the rights by calling a node other than the
// owner, and a node without an access file cannot join.
func TestClusterEnforcesRights(t *testing.T) {
	t.Parallel()
	consul := testservice.Consul(t, consulproc.Options{})
	store := testservice.Postgres(t).URL()
	const cluster = "rights"
	dir := certified(t, cluster)
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one"}, "write counter k*")
	start := func(i int, file string) (*quern.Node, error) {
		return quern.Open(ctx, secure(quern.Config{
			Consul: consul.Addr(), Cluster: cluster, Node: fmt.Sprintf("n%d", i+1), Store: store, Shards: 32, Access: file, Insecure: true,
		}, dir))
	}
	nodes := make([]*quern.Node, 3)
	open := func(i int, file string) {
		t.Helper()
		var err error
		if nodes[i], err = start(i, file); err != nil {
			t.Fatal(err)
		}
	}
	for i := range nodes {
		open(i, "")
		defer func() { _ = nodes[i].Close(context.WithoutCancel(ctx)) }()
	}
	for _, n := range nodes {
		settle(ctx, t, n, len(nodes))
	}
	dial := func(n *quern.Node, token string, unary bool) *client.Client {
		t.Helper()
		config, err := client.TLSFiles(filepath.Join(dir, "ca.crt"), "", "")
		if err != nil {
			t.Fatal(err)
		}
		config.ServerName = certs.NodeName(cluster)
		o := client.Options{TLS: config, Unary: unary, OneNode: unary}
		if token != "" {
			o.Token = func() (string, error) { return token, nil }
		}
		var addrs []string
		for _, other := range nodes {
			addrs = append(addrs, other.GRPCAddr())
		}
		if n != nil {
			addrs = []string{n.GRPCAddr()}
		}
		c, err := client.DialWith(ctx, strings.Join(addrs, ","), o)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	// refusedBy sends calls without a token to one node, and counts the rejections. The calls'
	// keys are spread over all nodes.
	refusedBy := func(n *quern.Node) (refused int) {
		c := dial(n, "", true)
		defer c.Close()
		for k := range 20 {
			switch _, err := c.Counter(fmt.Sprint("k", k)).Get(ctx); {
			case errors.Is(err, failure.Unauthenticated):
				refused++
			case err != nil:
				t.Error(err)
			}
		}
		return refused
	}
	const keys = 20
	var done [keys]int64
	for i := range nodes {
		if i > 0 && refusedBy(nodes[0]) > 0 {
			t.Errorf("rights are enforced while %d nodes have no file", len(nodes)-i)
		}
		c := dial(nodes[(i+1)%len(nodes)], "one", false)
		stop := make(chan struct{})
		var load sync.WaitGroup
		for k := range keys {
			load.Go(func() {
				for {
					select {
					case <-stop:
						return
					case <-time.After(20 * time.Millisecond): // leave CPU for the other tests
					}
					if _, err := c.Counter(fmt.Sprint("k", k)).Add(ctx, 1); err != nil {
						t.Errorf("while node %d is replaced: %v", i+1, err)
						return
					}
					done[k]++
				}
			})
		}
		if err := nodes[i].Close(ctx); err != nil {
			t.Error(err)
		}
		open(i, path)
		for _, n := range nodes {
			settle(ctx, t, n, len(nodes))
		}
		close(stop)
		load.Wait()
		_ = c.Close()
	}
	for i, n := range nodes {
		for refused := 0; refused < 20; refused = refusedBy(n) {
			if ctx.Err() != nil || t.Failed() {
				t.Fatalf("node %d refuses %d of 20", i+1, refused)
			}
		}
		c := dial(n, "one", true)
		for k := range keys {
			if v, err := c.Counter(fmt.Sprint("k", k)).Get(ctx); v != done[k] || err != nil {
				t.Errorf("k%d by node %d: %d, %v; %d adds were acknowledged", k, i+1, v, err, done[k])
			}
		}
		_ = c.Close()
	}
	if n, err := start(3, ""); err == nil || !strings.Contains(err.Error(), "start it with --access") {
		t.Errorf("a node without a file: %v, %v", n, err)
	}
	s, err := nodes[0].Status(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range s.GetNodes() {
		if n.GetAccess() == "" || n.GetAccess() != s.GetNodes()[0].GetAccess() || !n.GetAccessEnforced() {
			t.Errorf("status: %v", n)
		}
	}
}

// TestNoWayRoundByNodeWithoutFile covers a node without an access file that joins just as the
// cluster starts to enforce rights. The node must not forward calls, because the nodes that
// receive forwarded calls would assume that the forwarding node had checked the caller's rights.
func TestNoWayRoundByNodeWithoutFile(t *testing.T) {
	t.Parallel()
	consul := testservice.Consul(t, consulproc.Options{})
	const cluster = "moment"
	dir := certified(t, cluster)
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	path := filepath.Join(t.TempDir(), "access.yaml")
	accessFile(t, path, []string{"one"}, "write counter k*")
	open := func(name, file string) *quern.Node {
		n, err := quern.Open(ctx, secure(quern.Config{
			Consul: consul.Addr(), Cluster: cluster, Node: name, Store: quern.StoreMemory, Shards: 4, HTTP: "127.0.0.1:0", Access: file, Insecure: true,
		}, dir))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Close(context.WithoutCancel(ctx)) })
		return n
	}
	plain := open("plain", "")
	guarded := open("guarded", path)
	settle(ctx, t, plain, 2)
	settle(ctx, t, guarded, 2)
	config, err := client.TLSFiles(filepath.Join(dir, "ca.crt"), "", "")
	if err != nil {
		t.Fatal(err)
	}
	config.ServerName = certs.NodeName(cluster)
	web := http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	defer web.CloseIdleConnections()
	add := func(key string) string {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+plain.HTTPAddr()+"/quern.v1.CounterService/Add", strings.NewReader(`{"key":"`+key+`"}`))
		if err != nil {
			t.Fatal(err)
		}
		request.Header.Set("Content-Type", "application/json")
		answer, err := web.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		_ = answer.Body.Close()
		return answer.Header.Get("Quern-Reason")
	}
	key, owned := "", ""
	for i := 0; owned != "guarded"; i++ {
		key = fmt.Sprint("k", i)
		where, err := guarded.Where(ctx, key)
		if err != nil {
			t.Fatal(err)
		}
		owned = where.GetNode()
	}
	if refused := add(key); refused != "" {
		t.Fatalf("before rights are enforced: %s", refused)
	}

	kv, err := api.NewClient(&api.Config{Address: consul.Addr()})
	if err != nil {
		t.Fatal(err)
	}
	pair, _, err := kv.KV().Get("quern/"+cluster+"/record", nil)
	if err != nil {
		t.Fatal(err)
	}
	pair.Value = bytes.Replace(pair.Value, []byte(`"protocol":1`), []byte(`"protocol":2`), 1)
	if _, err := kv.KV().Put(pair, nil); err != nil {
		t.Fatal(err)
	}
	refused := ""
	for refused == "" {
		refused = add(key)
	}
	if refused != "MOVING" {
		t.Errorf("by a node without a file: %s", refused)
	}
}
