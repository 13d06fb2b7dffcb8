//go:build system

package listings

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/docs"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const (
	root = "../../../.."
	// procedures has a script for each procedure that the manual gives as numbered steps.
	procedures = "internal/test/repo/listings/testdata/procedures.md"
	// binaryEnv is the environment variable that holds the path of the quern binary, which is
	// built before the tests enter their network namespace.
	binaryEnv = "LISTINGS_BINARY"
	aNode     = "bin/quern serve --data ./quern-data\n"
	// prelude runs before each listing. The prelude replaces make with a stub, and makes curl fail
	// on HTTP errors. The prelude also wraps the go command, which then runs in the module's root
	// but writes binaries to the section's bin directory. "go run" thus runs the program in the
	// section's directory.
	prelude = `PATH=$PWD/installed:$PWD/bin:$PWD/.tools/grpcurl/bin:$PATH
make() { :; }
curl() { command curl -sSf "$@"; }
go() {
	if [[ $1 == run ]]; then go build -o bin/run "$2"; exec bin/run; fi
	GOBIN=$PWD/installed command go -C "$LISTINGS_ROOT" "${@/#bin/$PWD/bin}"
}
`
)

var (
	heading = regexp.MustCompile(`(?m)^## `)
	fence   = regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```$")
	unnamed = regexp.MustCompile("(?m)^(?:    +\\S|```).*$")
	// This pattern matches a section that starts its own node.
	starts = regexp.MustCompile(`quern serve|go (?:build|run)`)
	target = regexp.MustCompile(`(?m)^make ([\w-]+)`)
	// This pattern matches a listing that counts as started as soon as it prints a line.
	streams = regexp.MustCompile(`watch|follow|curl -N`)
	// This pattern matches a listing that runs until Ctrl-C.
	lasts = regexp.MustCompile(`(?:^|\n)(?:\w+=\S+ )?(?:bin/)?quern (?:serve|\w+ watch|grain follow) .*[^&]\n$|^curl -N .*\n$|^(?:\w+=\S+ )?go run .*\n$`)
)

func TestMain(m *testing.M) { os.Exit(enter(m)) }

// enter runs the tests in their own network namespace if the machine allows namespaces.
func enter(m *testing.M) int {
	_ = os.Unsetenv("QUERN_ADDR") // if the variable stayed set, the listings would wait for the developer's own node
	if clusterproc.Entered() {
		if err := clusterproc.Begin(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return m.Run()
	}
	folder, err := os.MkdirTemp("", "quern-listings-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(folder)
	binary, err := nodeproc.Build(context.Background(), folder, true)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	// The namespace has no network access, so first download the modules that "go mod tidy" needs
	// in a new module.
	if out, err := exec.Command("go", "-C", root, "mod", "tidy", "-diff").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "%v: %s", err, out)
	}
	code, err := clusterproc.Enter(binaryEnv + "=" + binary)
	if err != nil {
		return m.Run()
	}
	return code
}

func TestListings(t *testing.T) {
	needNetwork(t)
	for _, doc := range pages(t) {
		t.Run(doc, func(t *testing.T) {
			database := sync.OnceValue(func() *pgx.Conn { return administrator(t) })
			node := &sharedNode{t: t}
			if doc == procedures { // its scripts assume an existing database
				administer(t, database(), createDatabase)
			}
			for _, text := range heading.Split(read(t, doc), -1) {
				found := listingsIn(t, text)
				if len(found) == 0 {
					continue
				}
				title, _, _ := strings.Cut(text, "\n")
				t.Run(title, func(t *testing.T) {
					s := newSection(t)
					if strings.Contains(text, "```sh") || strings.Contains(text, "```console") {
						node.run(!starts.MatchString(text))
					}
					for _, listing := range found {
						switch language, text := listing[1], listing[2]; language {
						case "sh":
							if doc != "README.md" || !strings.Contains(read(t, tutorial), listing[0]) { // or TestStart runs it
								s.shell(t, text)
							}
						case "console":
							s.session(t, text)
						case "go":
							if !exemplified(t, text) {
								s.program(t, text)
							}
						case "js", "ts", "python", "proto", "yaml":
							if !exemplified(t, text) {
								t.Errorf("no example contains this listing:\n%s", text)
							}
						case "hcl":
							configure(t, text)
						case "sql":
							if !strings.Contains(text, " ON quern.") {
								administer(t, database(), text)
							}
						default:
							t.Errorf("no test runs listings in language %s:\n%s", language, text)
						}
					}
				})
			}
		})
	}
}

// pages returns the README, the procedures and the pages of the manual, except those that TestStart and internal/test/kubernetes follow.
func pages(t *testing.T) []string {
	t.Helper()
	found, err := fs.Glob(docs.Pages, "*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	all := []string{"README.md", procedures}
	for _, page := range found {
		if "docs/"+page != tutorial && page != "reference/kubernetes.md" {
			all = append(all, "docs/"+page)
		}
	}
	return all
}

// needNetwork skips the test unless it runs in its own network namespace.
func needNetwork(t *testing.T) {
	t.Helper()
	if !clusterproc.Entered() {
		testservice.Impossible(t, "a network namespace", "the listings use fixed ports")
	}
}

// listingsIn returns the listings in text as regexp matches. In each match, element 1 is the
// language and element 2 is the content.
func listingsIn(t *testing.T, text string) [][]string {
	t.Helper()
	if rest := fence.ReplaceAllString(text, ""); unnamed.MatchString(rest) {
		t.Errorf("a listing names no language:\n%s", unnamed.FindString(rest))
	}
	return fence.FindAllStringSubmatch(text, -1)
}

// sharedNode is the node that a page's sections use if they do not start their own node.
type sharedNode struct {
	t       *testing.T // the page's test
	running *process
}

// run starts the node if the argument is true, and otherwise stops the node to free the node's
// ports.
func (n *sharedNode) run(wanted bool) {
	n.t.Helper()
	switch {
	case wanted && n.running == nil:
		n.running = newSection(n.t).begin(n.t, aNode)
		n.t.Cleanup(func() { n.run(false) })
	case !wanted && n.running != nil:
		n.running.end(n.t, syscall.SIGINT)
		n.running = nil
	}
}

// A section is the directory in which the listings of one section run.
type section struct{ folder string }

func newSection(t *testing.T) *section {
	t.Helper()
	s := &section{t.TempDir()}
	tools, err := filepath.Abs(filepath.Join(root, ".tools"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(s.folder, "bin"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, to := range map[string]string{"bin/quern": os.Getenv(binaryEnv), ".tools": tools} {
		if err := os.Symlink(to, filepath.Join(s.folder, name)); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// shell runs a listing to completion. If the listing runs until Ctrl-C, the method only
// waits for the listing to start.
func (s *section) shell(t *testing.T, text string) {
	t.Helper()
	for _, m := range target.FindAllStringSubmatch(text, -1) {
		if !made(t, m[1]) {
			t.Errorf(".ci/run does not run make %s", m[1])
		}
	}
	if _, err := exec.LookPath("curl"); err != nil && strings.Contains(text, "curl ") {
		testservice.Impossible(t, "curl", "a listing calls it")
	}
	if _, err := exec.LookPath("pg_dump"); err != nil && strings.Contains(text, "pg_dump ") {
		testservice.Impossible(t, "pg_dump", "a listing calls it")
	}
	if _, err := consulproc.Find(); err != nil && strings.Contains(text, "consul ") {
		testservice.Lacking(t, "consul", err.Error())
	}
	if _, err := os.Stat(filepath.Join(root, ".tools/grpcurl/bin/grpcurl")); err != nil && strings.Contains(text, "grpcurl ") {
		testservice.Lacking(t, "grpcurl", "run make grpcurl to download it: "+err.Error())
	}
	if !lasts.MatchString(text) {
		start(t, s.folder, text).end(t, 0)
		return
	}
	l := s.begin(t, text)
	t.Cleanup(func() { l.end(t, syscall.SIGINT) })
}

// begin starts a listing and waits until it is running.
func (s *section) begin(t *testing.T, text string) *process {
	t.Helper()
	l := start(t, s.folder, text)
	select {
	case <-l.begun:
	case <-l.silent:
		t.Fatalf("ended at once:\n%s", text)
	}
	return l
}

// session runs the lines of a console listing that start with "$ ", and compares the commands'
// output with the listing's other lines. An ellipsis matches any text.
func (s *section) session(t *testing.T, text string) {
	t.Helper()
	var commands, prints string
	for line := range strings.Lines(text) {
		if command, found := strings.CutPrefix(line, "$ "); found {
			commands += command
		} else {
			prints += line
		}
	}
	l := start(t, s.folder, "set +e\ncurl() { command curl -sSw '\\n' \"$@\"; }\n"+commands+"true\n")
	l.end(t, 0)
	want := strings.ReplaceAll(regexp.QuoteMeta(prints), "…", ".*")
	if got := l.output.String(); !regexp.MustCompile("(?s)^" + want + "$").MatchString(got) {
		t.Errorf("%s\nprinted\n%s", text, got)
	}
}

// A process is the shell that runs a listing, together with its child processes.
type process struct {
	cmd    *exec.Cmd
	text   string
	output strings.Builder // owned by the reading goroutine until the channel process.silent is closed
	begun  chan struct{}   // closed when a node is ready or a watch has printed a line
	silent chan struct{}   // closed when all processes have closed their output
}

func start(t *testing.T, folder, text string) *process {
	t.Helper()
	l := &process{text: text, begun: make(chan struct{}), silent: make(chan struct{})}
	l.cmd = exec.Command("bash", "-euc", prelude+text)
	l.cmd.Dir, l.cmd.SysProcAttr = folder, &syscall.SysProcAttr{Setpgid: true}
	top, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	// With the race detector, each command would otherwise sleep for a second before it exits.
	l.cmd.Env = append(os.Environ(), "LISTINGS_ROOT="+top, "GORACE=atexit_sleep_ms=0")
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	l.cmd.Stdout, l.cmd.Stderr = in, in
	if err := l.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = in.Close()
	go func() {
		defer close(l.silent)
		defer out.Close()
		begun := sync.OnceFunc(func() { close(l.begun) })
		for lines := bufio.NewScanner(out); lines.Scan(); {
			l.output.WriteString(lines.Text() + "\n")
			if streams.MatchString(text) || strings.Contains(lines.Text(), "node is ready") {
				begun()
			}
		}
	}()
	return l
}

// end sends the given signal to the listing's processes, unless the signal is 0. The
// method then waits for the listing to exit, and kills any remaining child processes.
func (l *process) end(t *testing.T, by syscall.Signal) {
	t.Helper()
	group := -l.cmd.Process.Pid
	_ = syscall.Kill(group, by) // an early exit is detected below
	stuck := time.AfterFunc(5*time.Minute, func() { _ = syscall.Kill(group, syscall.SIGKILL) })
	defer stuck.Stop()
	state, err := l.cmd.Process.Wait()
	_ = syscall.Kill(group, syscall.SIGKILL)
	<-l.silent
	if err != nil {
		t.Fatal(err)
	}
	if code := nodeproc.ExitCode(state); code != 0 && (by == 0 || code != 128+int(by)) {
		t.Errorf("exit code %d of\n%s\n%s", code, l.text, l.output.String())
		return
	}
	t.Logf("%s\n%s", l.text, l.output.String())
}

// made reports whether .ci/run builds a make target, directly or as a prerequisite.
func made(t *testing.T, name string) bool {
	t.Helper()
	if regexp.MustCompile(`(?m)^\s*(run \w+ |\[\w+\]=)"make\b.* ` + name + `[ "]`).MatchString(read(t, ".ci/run")) {
		return true
	}
	needs := regexp.MustCompile(`(?m)^([\w-]+):[^#\n]* `+name+`\b`).FindAllStringSubmatch(read(t, "Makefile"), -1)
	return slices.ContainsFunc(needs, func(m []string) bool { return made(t, m[1]) })
}

// exemplified reports whether a listing is an excerpt from an example, ignoring indentation.
// Examples have their own tests.
func exemplified(t *testing.T, text string) bool {
	t.Helper()
	var files []string
	for _, pattern := range []string{"examples/*/*.go", "examples/*/page/*.js", "examples/*/*.ts", "examples/*/*.py", "examples/*/*.proto", "examples/*/*.yaml", "example*_test.go", "*/example*_test.go", "*/*/example*_test.go"} {
		found, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, found...)
	}
	indent := regexp.MustCompile(`(?m)^[\t ]+`)
	return slices.ContainsFunc(files, func(file string) bool {
		whole := read(t, strings.TrimPrefix(file, root))
		return strings.Contains(indent.ReplaceAllString(whole, ""), indent.ReplaceAllString(text, ""))
	})
}

// program builds and runs a Go listing.
func (s *section) program(t *testing.T, text string) {
	t.Helper()
	source, binary := filepath.Join(s.folder, "main.go"), filepath.Join(s.folder, "main")
	if err := os.WriteFile(source, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", binary, source)
	build.Dir = root
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	start(t, s.folder, "./main\n").end(t, 0)
}

// configure checks an HCL listing. If the listing is a configuration, a Consul agent must start
// with that configuration. If the listing contains ACL rules, the rules must appear in the tests
// of cluster/consul.
func configure(t *testing.T, text string) {
	t.Helper()
	if !strings.Contains(text, "policy =") {
		testservice.Consul(t, consulproc.Options{Config: text})
		return
	}
	tested := read(t, "cluster/consul/agent_test.go")
	for line := range strings.Lines(text) {
		if !strings.Contains(tested, "`"+strings.TrimSpace(line)+"`") {
			t.Errorf("cluster/consul tests no right %s", line)
		}
	}
}

// administrator starts an empty PostgreSQL server at the default address, and connects as the
// server's superuser.
func administrator(t *testing.T) *pgx.Conn {
	t.Helper()
	server := testservice.Postgres(t)
	first := connect(t, server.URL())
	administer(t, first, "CREATE ROLE postgres SUPERUSER LOGIN;\n")
	if err := first.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn := connect(t, server.URLAs("postgres", "", "postgres"))
	administer(t, conn, "ALTER ROLE quern RENAME TO first;\nALTER DATABASE quern RENAME TO first;\n")

	lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:5432")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = lis.Close() })
	go func() {
		for {
			from, err := lis.Accept()
			if err != nil {
				return
			}
			go relay(from, server.Socket())
		}
	}()
	return conn
}

// relay forwards a connection to a Unix socket until either side closes the connection.
func relay(from net.Conn, socket string) {
	defer from.Close()
	to, err := new(net.Dialer).DialContext(context.Background(), "unix", socket)
	if err != nil {
		return
	}
	defer to.Close()
	go func() {
		defer to.Close()
		_, _ = io.Copy(to, from)
	}()
	_, _ = io.Copy(from, to)
}

func connect(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

// administer runs statements one by one, as psql does.
func administer(t *testing.T, conn *pgx.Conn, text string) {
	t.Helper()
	for statement := range strings.Lines(text) {
		if _, err := conn.Exec(t.Context(), statement); err != nil {
			t.Errorf("%v:\n%s", err, statement)
		}
	}
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
