package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/security/access"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestTokenNew(t *testing.T) {
	one, two := newFake().try(t, "token", "new"), newFake().try(t, "token", "new")
	lines := strings.Split(one.stdout, "\n")
	if one.code != 0 || one.stdout == two.stdout || len(lines) != 3 || len(lines[0]) < 30 || access.Digest(lines[0]) != lines[1] {
		t.Errorf("%v and %v", one, two)
	}
	if got := newFake().try(t, "token", "new", "--json"); got.code != 0 || !strings.HasPrefix(got.stdout, `{"token":"quern_`) || !strings.Contains(got.stdout, `"secret":"sha256:`) {
		t.Error(got)
	}
}

func TestAccessCheck(t *testing.T) {
	path := writeFile(t, "access.yaml", `enforce: true
users:
  shop:
    secrets: [`+access.Digest("a")+", "+access.Digest("b")+`]
    until: 2999-12-31
    rights: ["write counter page:*", read map price:1]
  ops:
    certificate: ops.example
    until: 2001-01-01
    rights: [operate]
`)
	const users = `
shop, identified by one of 2 tokens, valid until 2999-12-31
  write counter page:*
  read map price:1

ops, identified by certificate ops.example, expired after 2001-01-01
  operate
`
	for _, tt := range []struct {
		args   []string
		code   int
		stdout string // the expected suffix
		stderr string
	}{
		{nil, 0, ", enforced\n" + users, ""},
		{[]string{"--user", "ops"}, 0, "expired after 2001-01-01\n  operate\n", ""},
		{[]string{"--user", "shop", "read counter page:7"}, 0, "yes, granted by: write counter page:*\n", ""},
		{[]string{"--user", "shop", "write map price:1"}, 1, "no: no line of the file grants this to shop; add a line such as: write map price:1\n", ""},
		{[]string{"--user", "shop", "write map price:1", "--json"}, 1, `{"allowed":false}` + "\n", ""},
		{[]string{"--user", "shop", "counter"}, 2, "", `invalid right "counter"`},
		{[]string{"--user", "nobody"}, 2, "", "has no such user"},
		{[]string{"operate"}, 2, "", "requires --user"},
		{[]string{"--user", "ops", "--json"}, 0, `"users":[{"user":"ops","secrets":0,"certificates":["ops.example"],"until":"2001-01-01","ended":true,"rights":["operate"]}]}` + "\n", ""},
	} {
		got := newFake().try(t, append([]string{"access", "check", path}, tt.args...)...)
		if got.code != tt.code || !strings.HasSuffix(got.stdout, tt.stdout) || !strings.Contains(got.stderr, tt.stderr) {
			t.Errorf("%q: %v", tt.args, got)
		}
	}
	if got := newFake().try(t, "access", "check", writeFile(t, "bad.yaml", "users:\n  a: 1\n")); got.code != 1 || !strings.Contains(got.stderr, "bad.yaml: line 2: user a: want lines") {
		t.Error(got)
	}
}

// TestStatusShowsAccessFiles checks what "cluster status" prints about access files, especially if
// the files differ between nodes.
func TestStatusShowsAccessFiles(t *testing.T) {
	t.Parallel()
	for want, nodes := range map[string][]statusNode{
		"":                               {{Node: "a"}, {Node: "b"}},
		"\naccess file 12ab, enforced\n": {{Node: "a", Access: "12ab", Enforced: true}, {Node: "b", Access: "12ab", Enforced: true}},
		"\nthe nodes have different access files:\na, c: access file 12ab, enforced\nb: access file 34cd, not enforced\n": {
			{Node: "a", Access: "12ab", Enforced: true}, {Node: "b", Access: "34cd"}, {Node: "c", Access: "12ab", Enforced: true},
		},
	} {
		var out strings.Builder
		(&app{stdout: &out}).printAccess(nodes)
		if out.String() != want {
			t.Errorf("got %q, want %q", out.String(), want)
		}
	}
}

// TestStatusIgnoresDeadNodes checks that an unresponsive node is not reported as lacking an access
// file or a kind.
func TestStatusIgnoresDeadNodes(t *testing.T) {
	t.Parallel()
	s := &quernv1.ClusterServiceStatusResponse{Nodes: []*quernv1.ClusterNode{
		{Node: "a", State: "unreachable"},
		{Node: "b", State: "ready", Kinds: []string{"Cart"}, AccessUnknown: true},
		{Node: "c", State: "ready", Kinds: []string{"Cart"}, Access: "12ab", AccessEnforced: true},
	}}
	var out strings.Builder
	a := &app{stdout: &out}
	a.printAccess(statusOf(s).Nodes)
	a.printMissingKinds(s.GetNodes())
	if want := "\naccess file 12ab, enforced\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

// TestCommandsShowWhoCalls checks that commands send their token to a node that enforces rights,
// whether the token comes from a variable or from a file.
func TestCommandsShowWhoCalls(t *testing.T) {
	n, err := quern.Open(t.Context(), quern.Config{
		Store: quern.StoreMemory, Node: "n", Listen: "127.0.0.1:0",
		Access: writeFile(t, "access.yaml", "enforce: true\nusers:\n  shop:\n    secrets: "+access.Digest("secret")+"\n    rights: [\"write counter page:*\", \"write lock *\"]\n"),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close(t.Context()) })
	t.Setenv("QUERN_ADDR", n.GRPCAddr())
	try := func(code int, says string, args ...string) {
		t.Helper()
		var out, errs strings.Builder
		if got := Run(t.Context(), args, &out, &errs); got != code || !strings.Contains(out.String()+errs.String(), says) || strings.Contains(errs.String(), "secret") {
			t.Errorf("%q: %d\n%s%s", args, got, out.String(), errs.String())
		}
	}
	try(1, "UNAUTHENTICATED: write counter page:1 (no token was sent: set QUERN_TOKEN or --token-file)", "counter", "add", "page:1")
	file := writeFile(t, "token", "\ufeffsecret\r\n")
	try(0, "1\n", "counter", "add", "page:1", "--token-file", file)
	t.Setenv("QUERN_TOKEN", " secret\n")
	try(0, "2\n", "counter", "add", "page:1")
	try(1, "DENIED: write counter other", "counter", "add", "other")
	try(1, `"reason":"`+failure.Denied.String()+`"`, "cluster", "status", "--json")
	try(0, `{"kinds":[]}`, "grain", "kinds", "--json")
	try(0, "", "lock", "run", "nightly", "--", "true")
	try(0, "lost 0 doubled 0", "bench", "run", "--duration", "50ms", "--concurrency", "2", "--prefix", "page:")
	t.Setenv("QUERN_TOKEN", "other")
	try(1, "UNAUTHENTICATED: the token does not belong to any user of this node\n", "counter", "add", "page:1")
	t.Setenv("QUERN_TOKEN", "other\x01secret")
	try(1, "printable ASCII", "counter", "add", "page:1")
	try(1, "no such file", "counter", "add", "page:1", "--token-file", file+".not")
}
