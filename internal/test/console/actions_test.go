//go:build long

package console

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/workflow"
)

type credit struct {
	Cents int64
	Note  string
}

var (
	addCredit = grains.Write[credit, int64]("Wallet", "Credit")
	approval  = workflow.New[int, bool]("Approval")
	approve   = workflow.NewSignal[bool]("Approval", "Approve")
)

func wallets() []*grains.Kind {
	return []*grains.Kind{
		grains.New("Wallet", grains.OnWrite(addCredit, func(a *account, _ *grains.Turn, in credit) (int64, error) {
			a.Cents += in.Cents
			return a.Cents, nil
		})),
		approval.Kind(func(w *workflow.Run, _ int) (bool, error) { return approve.Wait(w, time.Hour) }, workflow.OnSignal(approve)),
	}
}

// TestActionsReportWhatHappened makes changes whose subjects change meanwhile, and whose replies are lost.
func TestActionsReportWhatHappened(t *testing.T) {
	t.Parallel()
	onOneAndThree(t, quern.Config{Shards: 4, Kinds: wallets()}, func(t *testing.T, n *quern.Node) {
		t.Helper()
		net := networkTo(t, n)
		checkActions(t, n, net, net.URL)
	})
}

// TestBehindNginx repeats that test below a prefix that nginx removes.
func TestBehindNginx(t *testing.T) {
	t.Parallel()
	n := openNodes(t, quern.Config{Shards: 4, Kinds: wallets()})[0]
	net := networkTo(t, n)
	checkActions(t, n, net, startNginx(t, net.URL))
}

func checkActions(t *testing.T, n *quern.Node, net *network, url string) {
	t.Helper()
	b, ctx := newPage(t), t.Context()
	b.Refusals = true
	b.Open(url + "/")
	b.Shows("main", "serves? 4 of 4 shards")

	_, err := n.Counter("window").AddBounded(ctx, 70, handles.AddOptions{TTL: 71*time.Hour + 30*time.Minute})
	must(t, err)
	b.openKey("counter", "window")
	for _, value := range []string{"-5", "900", "0"} {
		b.Fill("[name=value]", value)
		b.Use("Set")
		b.Use("Replace")
		b.Shows("main", `^The value was replaced.*Expires at [^\n]* UTC, in 2 days 23 h\.\s+`+value+`\s`)
		b.Use("Dismiss")
	}

	for _, method := range []string{"Cancel", "Abort"} {
		_, err = approval.Start.Call(ctx, n, method, 0)
		must(t, err)
		b.openKey("Approval", method)
		b.Use(method)
		b.Fill("dialog input", "too late")
		_, err = approve.Call(ctx, n, method, true)
		must(t, err)
		b.Shows(".title", "Succeeded")
		b.Use(method + " the run")
		b.Shows(".said .bad", `^The run was not \w+, because it has already succeeded`)
	}

	b.openKey("Wallet", "ann")
	call := func(request string) {
		b.Helper()
		b.choose("method", "Credit")
		b.Fill("[name=request]", request)
		b.Use("Call")
	}
	loseAndReload := func(request string) {
		b.Helper()
		net.disturb("/Credit", loseReply)
		call(request)
		b.Shows(".said", "^Credit may have been applied")
		net.disturb("", nil)
		b.Call("Page.reload", nil)
		b.Shows("main", `^Credit may have been applied[^\n]*\s+Request: `+request+`\s+Try again.*Call a method`)
	}
	call(`{"Cents":1}`)
	b.Shows(".said", `^Credit returned 1\s`)
	b.Fill("#search input", "a")
	b.Use("Call")
	b.Shows(".said", `^Credit returned 1\s+This was already done`)

	loseAndReload(`{"Cents":10,"Note":"gift"}`)
	call(`{"Note":"gift","Cents":10}`)
	b.Shows(".said", `^Credit returned 11\s`)

	loseAndReload(fmt.Sprintf(`{"Cents":%d}`, hugeCents))
	b.auditAccessibility("unknown outcome after a reload")
	b.Use("Try again")
	b.Shows(".said", fmt.Sprintf(`^Credit returned %d\s`, hugeCents+11))
}

const nginxConfig = `daemon off; master_process off; user root; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
server { listen %s; location /ops/ { proxy_pass %s/; proxy_set_header Host $http_host; } } }`

// startNginx returns the URL under which nginx serves another URL.
func startNginx(t *testing.T, upstream string) string {
	t.Helper()
	root := filepath.Join(nodeproc.Tools(), "proxies")
	if _, err := os.Stat(root); err != nil {
		testservice.Lacking(t, "nginx", "run make proxies to download it")
	}
	dir, addr := t.TempDir(), freeport.Addr(t)
	config := filepath.Join(dir, "nginx.conf")
	must(t, os.WriteFile(config, fmt.Appendf(nil, nginxConfig, addr, upstream), 0o600))
	libraries, _ := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-*")) // the pattern is well-formed
	cmd := exec.Command(filepath.Join(root, "usr/sbin/nginx"), "-p", dir, "-c", config)
	cmd.SysProcAttr = nodeproc.EndWithParent()
	cmd.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	nginx, err := nodeproc.Run(cmd, dir)
	must(t, err)
	t.Cleanup(nginx.Kill)
	url := "http://" + addr + "/ops"
	poll.Within(t, patience, "nginx listens", func() bool {
		got, err := http.Get(url + "/console/")
		return err == nil && got.Body.Close() == nil
	})
	return url
}
