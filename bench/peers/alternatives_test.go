//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// This file starts the systems that a user might choose instead of Quern.

// bankArgument is like serveArgument for a process that serves another system's bank over HTTP. The next
// argument is one of the other constants, and a URL of PostgreSQL follows.
const (
	bankArgument = "bank"
	tunedSQL     = "tuned"
	plainSQL     = "plain"
	protoActor   = "protoactor"
)

// runBank is the main function of such a process.
func runBank(system, url string) {
	if system == protoActor {
		serveBank(actorBank{NewGrains()})
	}
	b, err := openSQLBank(context.Background(), url, system == tunedSQL)
	if err != nil {
		log.Fatal(err)
	}
	serveBank(b)
}

// startBank runs runBank in a new process.
func startBank(t *testing.T, system, url string) bank {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	p := run(t, exec.Command(self, bankArgument, system, url))
	must(t, p.Until(t.Context(), func() bool { return strings.HasSuffix(p.Stdout(), "\n") }))
	return newHTTPBank(t, ownRoutes, strings.TrimSpace(p.Stdout()))
}

func run(t *testing.T, cmd *exec.Cmd) *nodeproc.Process {
	t.Helper()
	cmd.SysProcAttr = nodeproc.EndWithParent()
	p, err := nodeproc.Run(cmd, "")
	must(t, err)
	t.Cleanup(p.Kill)
	return p
}

// actorBank has a grain of Proto.Actor's cluster for each account. It is not durable, and ignores the IDs.
type actorBank struct{ grains *Grains }

func (b actorBank) deposit(_ context.Context, _, account string, cents int64) error {
	_, err := b.grains.Add(account, cents)
	return err
}

func (actorBank) transfer(context.Context, string, string, string, int64) error {
	return errors.ErrUnsupported
}

func (b actorBank) balance(_ context.Context, account string) (int64, error) {
	return b.grains.Add(account, 0)
}

// findAlternative returns the path of a program that "make alternatives" provides.
func findAlternative(t *testing.T, program string) string {
	t.Helper()
	path, err := nodeproc.Find(program, "alternatives")
	if err != nil {
		testservice.Lacking(t, program, "`make alternatives` fetches it")
	}
	return path
}

// versionOf returns the version that a program prints.
func versionOf(t *testing.T, program string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, "--version").Output()
	must(t, err)
	return regexp.MustCompile(`\d[\d.-]+`).FindString(string(out))
}

func freeAddrs(t *testing.T, n int) []string {
	t.Helper()
	addrs, err := freeport.Ports(n)
	must(t, err)
	for i, port := range addrs {
		addrs[i] = net.JoinHostPort("127.0.0.1", port)
	}
	return addrs
}

// awaitBank waits until a server that has just been started answers.
func awaitBank(t *testing.T, server *nodeproc.Process, b bank, prepare func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, server.Until(ctx, func() bool { return prepare(ctx) == nil }))
	must(t, server.Until(ctx, func() bool {
		_, err := b.balance(ctx, "first")
		return err == nil
	}))
}

func startWorkerd(t *testing.T) (name string, b bank) {
	t.Helper()
	program, addr := findAlternative(t, "workerd"), freeAddrs(t, 1)[0]
	config, err := filepath.Abs("testdata/workerd/wrangler.json")
	must(t, err)
	// Each object has several open files. Go raises the limit on those only for itself.
	const raised = `ulimit -n "$(ulimit -Hn)" && exec "$@"`
	server := run(t, exec.Command("sh", "-c", raised, "sh", program, "serve", config, "-s", "http="+addr, "--data-dir", t.TempDir()))
	b = newHTTPBank(t, ownRoutes, addr)
	awaitBank(t, server, b, func(context.Context) error { return nil })
	return "workerd " + versionOf(t, program), b
}

// restateConfig differs from the defaults only in its addresses and in telemetry.
const restateConfig = `listen-mode = "tcp"
disable-telemetry = true
bind-address = "%[1]s"
advertised-address = "http://%[1]s/"
[admin]
bind-address = "%[2]s"
advertised-address = "http://%[2]s/"
[ingress]
bind-address = "%[3]s"
advertised-address = "http://%[3]s/"
`

func startRestate(t *testing.T) (name string, b httpBank) {
	t.Helper()
	if !isolated(t) {
		testservice.Lacking(t, "network namespace", "Restate asks the internet for updates, so it runs only if loopback is the only network")
	}
	program, dir, addrs := findAlternative(t, "restate-server"), t.TempDir(), freeAddrs(t, 4)
	admin, ingress, service := addrs[1], addrs[2], addrs[3]
	config := filepath.Join(dir, "restate.toml")
	must(t, os.WriteFile(config, fmt.Appendf(nil, restateConfig, addrs[0], admin, ingress), 0o600))
	run(t, exec.Command(findAlternative(t, "restatebank"), service))
	server := run(t, exec.Command(program, "--no-logo", "--config-file", config, "--base-dir", filepath.Join(dir, "data")))
	b = newHTTPBank(t, restateRoutes, ingress)
	operator := newHTTPBank(t, routes{}, admin)
	awaitBank(t, server, b, func(ctx context.Context) error {
		_, err := operator.post(ctx, "/deployments", "", fmt.Sprintf(`{"uri":"http://%s"}`, service))
		return err
	})
	return "Restate " + versionOf(t, program), b
}

// isolated reports whether loopback is the only network that is up.
func isolated(t *testing.T) bool {
	t.Helper()
	all, err := net.Interfaces()
	must(t, err)
	return !slices.ContainsFunc(all, func(i net.Interface) bool { return i.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp })
}
