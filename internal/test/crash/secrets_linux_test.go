//go:build system

package crash

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// confidants holds a Consul agent and a PostgreSQL server that require secrets. It also holds the
// files from which a node reads those secrets. The tests search all output for the secrets.
type confidants struct {
	t        *testing.T
	folder   string
	consul   *consulproc.Process
	token    consulproc.Token
	postgres *pgproc.Server
	host     string
	secrets  []string
}

// These are the secrets that the tests use. No secret may occur by chance in any other text.
const (
	goodPassword  = "hush-a-right-one"
	wrongPassword = "hush-a-wrong-one"
	wrongToken    = "0b5e57ed-0000-4000-8000-5ec2e7000000"
)

func newConfidants(t *testing.T) *confidants {
	t.Helper()
	c := &confidants{t: t, folder: t.TempDir()}
	authority := testcert.New(t, "authority")
	c.consul = testservice.ConsulTLS(t, authority, c.folder)
	c.token = testservice.ConsulToken(t, c.consul)
	c.postgres, c.host = testservice.PostgresTLS(t, authority)
	c.query(`CREATE ROLE app LOGIN PASSWORD '` + goodPassword + `'`)
	c.query(`GRANT CREATE ON DATABASE quern TO app`)
	pair := authority.Issue(t, certs.NodeName("c"))
	pair.Write(t, c.folder, "node")
	testcert.Replace(t, c.file("ca.crt"), authority.PEM)
	testcert.Replace(t, c.file("token"), []byte(c.token.Secret))
	testcert.Replace(t, c.file("pass"), []byte("*:*:*:app:"+goodPassword))
	keyLine := strings.Split(string(pair.Key), "\n")[1]
	c.secrets = []string{goodPassword, wrongPassword, wrongToken, c.token.Secret, keyLine}
	return c
}

func (c *confidants) file(name string) string { return filepath.Join(c.folder, name) }

func (c *confidants) query(statement string) {
	c.t.Helper()
	conn, err := pgx.Connect(c.t.Context(), c.postgres.URL())
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(c.t.Context())) }()
	if _, err := conn.Exec(c.t.Context(), statement); err != nil {
		c.t.Fatal(err)
	}
}

// environ returns an environment that provides every secret in a file. The variables given as
// arguments override those in the environment.
func (c *confidants) environ(set ...string) []string {
	return append(os.Environ(), append([]string{
		"QUERN_STORE=postgres://app@" + c.host + "/quern", "PGSSLMODE=verify-full", "PGSSLROOTCERT=" + c.file("ca.crt"),
		"PGSSLCERT=" + c.file("node.crt"), "PGSSLKEY=" + c.file("node.key"), "PGPASSFILE=" + c.file("pass"),
		"QUERN_CONSUL=https://" + c.consul.TLSAddr(), "QUERN_CLUSTER=c", "CONSUL_HTTP_TOKEN_FILE=" + c.file("token"),
		"CONSUL_CACERT=" + c.file("ca.crt"), "CONSUL_CLIENT_CERT=" + c.file("node.crt"), "CONSUL_CLIENT_KEY=" + c.file("node.key"),
		"QUERN_SHARDS=16", "QUERN_LOG_LEVEL=debug", "GOTRACEBACK=all",
	}, set...)...)
}

// search fails the test if text contains a secret.
func (c *confidants) search(t *testing.T, where string, text []byte) {
	t.Helper()
	for _, secret := range c.secrets {
		if at := bytes.Index(text, []byte(secret)); at >= 0 {
			t.Errorf("%s has a secret: …%s…", where, text[max(0, at-200):min(len(text), at+len(secret)+50)])
		}
	}
}

// start starts a node that is named after the test, with the given environment.
func (c *confidants) start(t *testing.T, environ []string, args ...string) *nodeproc.Process {
	t.Helper()
	data := dataFolder(t)
	name := strings.ReplaceAll(filepath.Base(t.Name()), "_", "-")
	all := append([]string{"serve", "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--node", name}, args...)
	cmd := exec.CommandContext(t.Context(), binary(t), all...)
	cmd.Env = environ
	p := run(t, data, cmd)
	t.Cleanup(func() {
		c.search(t, "stderr", []byte(p.Stderr()))
		c.search(t, "stdout", []byte(p.Stdout()))
		err := filepath.WalkDir(data, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return nil //nolint:nilerr // a node that failed to start has no directory
			}
			text, err := os.ReadFile(path)
			c.search(t, path, text)
			return err
		})
		if err != nil {
			t.Error(err)
		}
	})
	return p
}

// says waits until a node has logged the given words.
func says(t *testing.T, p *nodeproc.Process, words string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	said := func() bool { return strings.Contains(p.Stderr(), words) }
	// The node may log the words just before it exits.
	if err := p.Until(ctx, said); !said() {
		t.Fatalf("the node has not logged %q: %v", words, err)
	}
}

// TestSecrets passes secrets to a node in every supported way, and also provokes errors. No secret
// may appear in anything that the node exposes.
func TestSecrets(t *testing.T) {
	t.Parallel()
	c := newConfidants(t)
	config := testcert.Replace(t, c.file("quern.yaml"), []byte("store: postgres://app:"+goodPassword+"@"+c.host+"/quern\n"))
	t.Run("given", func(t *testing.T) {
		for name, set := range map[string][]string{
			"files":     nil,
			"ports":     {"QUERN_TLS_CA=" + c.file("ca.crt"), "QUERN_TLS_CERT=" + c.file("node.crt"), "QUERN_TLS_KEY=" + c.file("node.key"), "QUERN_ALLOW_PLAINTEXT=true"},
			"variables": {"PGPASSFILE=", "PGPASSWORD=" + goodPassword, "CONSUL_HTTP_TOKEN_FILE=", "CONSUL_HTTP_TOKEN=" + c.token.Secret, "CONSUL_HTTP_AUTH=u:" + wrongPassword},
			"URLs":      {"PGPASSFILE=", "QUERN_STORE=postgres://app:" + goodPassword + "@" + c.host + "/quern", "QUERN_CONSUL=https://u:" + wrongPassword + "@" + c.consul.TLSAddr()},
			"parameter": {"PGPASSFILE=", "QUERN_STORE=postgres://app@" + c.host + "/quern?sslpassword=" + wrongPassword + "&password=" + goodPassword},
			"settings":  {"PGPASSFILE=", "QUERN_STORE=", "QUERN_CONFIG=" + config},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				p := c.start(t, c.environ(set...))
				c.look(t, p, ready(t, p))
				if err := p.Signal(syscall.SIGQUIT); err != nil {
					t.Fatal(err)
				}
				<-p.Exited()
				if !strings.Contains(p.Stderr(), "goroutine ") {
					t.Error("it shows no stacks")
				}
			})
		}
	})
	t.Run("refused", func(t *testing.T) { c.refused(t) })
	t.Run("callers", func(t *testing.T) { c.callers(t) })
	t.Run("revoked", func(t *testing.T) {
		p := c.start(t, c.environ())
		ready(t, p)
		testcert.Replace(t, c.file("pass"), []byte("*:*:*:app:"+wrongPassword))
		testcert.Replace(t, c.file("token"), []byte(wrongToken))
		says(t, p, "Consul rejected the new token")
		c.query(`ALTER ROLE app PASSWORD 'another'`)
		c.query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'`)
		if err := c.consul.Revoke(t.Context(), c.token); err != nil {
			t.Fatal(err)
		}
		says(t, p, "Consul denied a call that this node needs")
		says(t, p, "PostgreSQL server rejects new connections")
	})
}

// look searches a node's HTTP pages, the output of commands, and the process list for
// secrets.
func (c *confidants) look(t *testing.T, p *nodeproc.Process, n nodeproc.Node) {
	t.Helper()
	for _, path := range []string{"/metrics", "/healthz", "/readyz", "/debug/pprof/cmdline", "/debug/vars", "/"} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+n.HTTP+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(resp.Body)
		if err := errors.Join(err, resp.Body.Close()); err != nil {
			t.Fatal(err)
		}
		c.search(t, path, text)
	}
	const show = `tr '\0' ' ' </proc/$PPID/cmdline; tr '\0' ' ' </proc/$$/cmdline`
	// Other tests may kill nodes of this cluster at the same time, so retry calls whose shards are
	// moving.
	for _, args := range [][]string{
		{"counter", "add", "a", "--timeout", "2m"},
		{"cluster", "status", "--timeout", "2m"},
		{"cluster", "status", "--json", "--timeout", "2m"},
		{"cluster", "where", "a", "--timeout", "2m"},
		{"lock", "run", t.Name(), "--timeout", "2m", "--wait", "2m", "--", "sh", "-c", show},
	} {
		for done := false; !done && !t.Failed(); {
			cmd := exec.CommandContext(t.Context(), binary(t), args...)
			cmd.Env = c.environ("QUERN_ADDR=" + n.GRPC)
			text, err := cmd.CombinedOutput()
			c.search(t, fmt.Sprint(args), text)
			lost := strings.Contains(string(text), "MOVING") || strings.Contains(string(text), "OUTCOME_UNKNOWN")
			if done = err == nil; !done && !lost {
				t.Errorf("%v: %v\n%s", args, err, text)
			}
		}
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID()))
	if err != nil {
		t.Fatal(err)
	}
	c.search(t, "the process list", text)
}

// callers presents valid and invalid tokens to a node with access control.
func (c *confidants) callers(t *testing.T) {
	t.Helper()
	made, err := exec.CommandContext(t.Context(), binary(t), "token", "new").Output()
	if err != nil {
		t.Fatal(err)
	}
	token, stands, _ := strings.Cut(strings.TrimSpace(string(made)), "\n")
	c.secrets = append(c.secrets, token)
	text := "enforce: true\nusers: {a: {secrets: [\"" + stands + "\"], rights: [write counter *]}}\n"
	file := testcert.Replace(t, c.file("access.yaml"), []byte(text))
	p := c.start(t, append(os.Environ(), "QUERN_LOG_LEVEL=debug"), "--store", "memory", "--access", file)
	n := ready(t, p)
	broken := strings.Replace(text, stands, token, 1) // the token itself instead of the token's hash
	for _, call := range []struct {
		says    string
		environ []string
		args    []string
	}{
		{"1", []string{"QUERN_TOKEN=" + token}, []string{"counter", "add", "a"}},
		{"DENIED", []string{"QUERN_TOKEN=" + token}, []string{"map", "put", "a", "b"}},
		{"DENIED", []string{"QUERN_TOKEN=" + token}, []string{"lock", "run", "a", "--", "true"}},
		{"UNAUTHENTICATED", []string{"QUERN_TOKEN=" + wrongToken}, []string{"counter", "add", "a"}},
		{"UNAUTHENTICATED", []string{"QUERN_TOKEN=" + wrongToken}, []string{"counter", "add", "a", "--json"}},
		{"ASCII", []string{"QUERN_TOKEN=" + wrongToken + " \t" + wrongToken}, []string{"counter", "add", "a"}},
		{"ASCII", []string{"QUERN_TOKEN_FILE=" + c.file("node.key")}, []string{"counter", "add", "a"}},
		{"quern: ", nil, []string{"access", "check", testcert.Replace(t, c.file("broken-access.yaml"), []byte(broken))}},
	} {
		cmd := exec.CommandContext(t.Context(), binary(t), call.args...)
		cmd.Env = append(append(os.Environ(), "QUERN_ADDR="+n.GRPC), call.environ...)
		out, _ := cmd.CombinedOutput() // the output shows whether the command failed as expected
		if !strings.Contains(string(out), call.says) {
			t.Errorf("%v says %s, want %q", call.args, out, call.says)
		}
		c.search(t, fmt.Sprint(call.args), out)
	}
	testcert.Replace(t, file, []byte(broken))
	says(t, p, "access file is invalid")
	stop(t, p)
}

// refused starts nodes with invalid settings.
func (c *confidants) refused(t *testing.T) {
	t.Helper()
	at := "@" + c.host + "/quern"
	broken := testcert.Replace(t, c.file("broken.yaml"), []byte("store: postgres://app:"+goodPassword+at+"\n\tnode: a\n"))
	unknown := testcert.Replace(t, c.file("unknown.yaml"), []byte("stroe: postgres://app:"+goodPassword+at+"\n"))
	list := testcert.Replace(t, c.file("list.yaml"), []byte("store: [\"postgres://app:"+goodPassword+at+"\"]\n"))
	number := testcert.Replace(t, c.file("number.yaml"), []byte("drain-timeout: \"postgres://app:"+goodPassword+at+"\"\n"))
	for name, tt := range map[string]struct {
		says string
		set  []string
		args []string
	}{
		"wrong password":         {"access denied", []string{"PGPASSFILE=", "PGPASSWORD=" + wrongPassword}, nil},
		"wrong password in URL":  {"access denied", []string{"QUERN_STORE=postgres://app:" + wrongPassword + at}, nil},
		"no such server":         {"not available", []string{"QUERN_STORE=postgres://app:" + goodPassword + "@127.0.0.1:1/quern"}, nil},
		"mistyped URL":           {"must be embedded, replicated", []string{"QUERN_STORE=postgre://app:" + goodPassword + at}, nil},
		"a port with a password": {"bad URL", []string{"QUERN_STORE=postgres://app@" + c.host + ":" + goodPassword + "/quern"}, nil},
		"a bad parameter":        {"bad URL", []string{"QUERN_STORE=postgres://app:" + goodPassword + at + "?connect_timeout=x&password=" + wrongPassword}, nil},
		"an unescaped password":  {"bad URL", []string{"QUERN_STORE=postgres://app:%zz" + goodPassword + at}, nil},
		"broken settings":        {"YAML", []string{"QUERN_STORE=", "QUERN_CONFIG=" + broken}, nil},
		"unknown setting":        {"unknown key", []string{"QUERN_CONFIG=" + unknown}, nil},
		"a list":                 {"a single value", []string{"QUERN_CONFIG=" + list}, nil},
		"in the wrong place":     {"drain-timeout", []string{"QUERN_CONFIG=" + number}, nil},
		"in a flag":              {"visible to all users of this machine", nil, []string{"--store", "postgres://app:" + wrongPassword + at}},
		"as an argument":         {"unexpected argument", nil, []string{"postgres://app:" + goodPassword + at}},
		"no cluster":             {"name the cluster", []string{"QUERN_CLUSTER=", "QUERN_CONSUL=https://u:" + goodPassword + "@" + c.consul.TLSAddr()}, nil},
		"wrong token":            {"invalid, expired or deleted", []string{"CONSUL_HTTP_TOKEN_FILE=", "CONSUL_HTTP_TOKEN=" + wrongToken}, nil},
		"no such Consul":         {"waiting for Consul", []string{"QUERN_CONSUL=http://u:" + goodPassword + "@127.0.0.1:1", "CONSUL_HTTP_AUTH=u:" + wrongPassword}, nil},
		"a key for a token":      {"waiting for Consul", []string{"CONSUL_HTTP_TOKEN_FILE=" + c.file("node.key")}, nil},
		"a key for a cert":       {"quern:", []string{"CONSUL_CLIENT_CERT=" + c.file("node.key")}, nil},
		"a key for its own cert": {"quern:", []string{"QUERN_TLS_CA=" + c.file("ca.crt"), "QUERN_TLS_CERT=" + c.file("node.key"), "QUERN_TLS_KEY=" + c.file("node.key")}, nil},
		"a key as an authority":  {"quern:", []string{"PGSSLROOTCERT=" + c.file("node.key")}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			says(t, c.start(t, c.environ(tt.set...), tt.args...), tt.says)
		})
	}
}
