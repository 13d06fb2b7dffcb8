//go:build long

package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const patience = time.Minute

// TestMain lets the test binary stand in for the program.
func TestMain(m *testing.M) {
	if os.Getenv("CHAT_MAIN") != "" {
		main()
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// node is the program as a process.
type node struct {
	*nodeproc.Process

	data, web, probes string
	args              []string
}

func newNode(t *testing.T, name, consul string) *node {
	t.Helper()
	n := &node{data: t.TempDir(), web: freeport.Addr(t), probes: freeport.Addr(t)}
	n.args = []string{
		"--node", name, "--data", n.data, "--consul", consul, "--cluster", "chat", "--shards", "8",
		"--listen", freeport.Addr(t), "--http", n.probes, "--web", n.web,
	}
	return n
}

func (n *node) start(t *testing.T) {
	t.Helper()
	program, err := os.Executable()
	must(t, err)
	cmd := exec.Command(program, n.args...)
	cmd.SysProcAttr = nodeproc.EndWithParent()
	cmd.Env = append(os.Environ(), "CHAT_MAIN=1")
	n.Process, err = nodeproc.Run(cmd, n.data)
	must(t, err)
	t.Cleanup(n.Kill)
}

func (n *node) await(t *testing.T) {
	t.Helper()
	poll.Within(t, patience, "the node is ready", func() bool {
		got, err := http.Get("http://" + n.probes + "/readyz")
		return err == nil && got.Body.Close() == nil && got.StatusCode == http.StatusOK
	})
}

const nginxMain = `daemon off; master_process off; user root; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
include nginx.conf; }`

// startNginx runs the shipped configuration with other addresses and paths, and returns its URL.
func startNginx(t *testing.T, nodes []*node) string {
	t.Helper()
	root := filepath.Join(nodeproc.Tools(), "proxies")
	if _, err := os.Stat(root); err != nil {
		testservice.Lacking(t, "nginx", "run make proxies to download it")
	}
	shipped, err := os.ReadFile("deploy/nginx.conf")
	must(t, err)
	dir, addr := t.TempDir(), freeport.Addr(t)
	changes := []string{"listen 443", "listen " + addr, "/etc/quern", dir}
	for i, n := range nodes {
		changes = append(changes, fmt.Sprintf("10.0.0.%d:8080", i+1), n.web)
	}
	testcert.New(t, "site").Issue(t, "127.0.0.1").Write(t, dir, "site")
	testcert.Replace(t, filepath.Join(dir, "nginx.conf"), []byte(strings.NewReplacer(changes...).Replace(string(shipped))))
	mainFile := testcert.Replace(t, filepath.Join(dir, "main.conf"), []byte(nginxMain))

	libraries, _ := filepath.Glob(filepath.Join(root, "usr/lib/*-linux-*")) // the pattern is well-formed
	cmd := exec.Command(filepath.Join(root, "usr/sbin/nginx"), "-p", dir, "-c", mainFile)
	cmd.SysProcAttr = nodeproc.EndWithParent()
	cmd.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	nginx, err := nodeproc.Run(cmd, dir)
	must(t, err)
	t.Cleanup(nginx.Kill)
	poll.Within(t, patience, "nginx listens", func() bool {
		got, err := http.Get("http://" + addr) // nginx refuses plain HTTP with a response
		return err == nil && got.Body.Close() == nil
	})
	return "https://" + addr
}

// chatter makes a page send the lines 1, 2, 3 and so on through its form, and count its reconnections.
const chatter = `() => {
	window.said = 0;
	window.reconnected = 0;
	const status = document.getElementById("status");
	new MutationObserver(() => { if (status.textContent === "Connected") reconnected++; }).observe(status, { childList: true });
	window.timer = setInterval(() => {
		document.getElementById("text").value = ++said;
		document.querySelector("form").requestSubmit();
	}, 20);
}`

// TestRollout restarts all nodes behind nginx while two pages chat.
func TestRollout(t *testing.T) {
	t.Chdir("../..") // the services are among the tools of Quern's module
	consul := testservice.Consul(t, consulproc.Options{})
	var nodes []*node
	for _, name := range []string{"n1", "n2", "n3"} {
		n := newNode(t, name, consul.Addr())
		n.start(t)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		n.await(t)
	}
	site := startNginx(t, nodes)

	b := browser.New(t)
	b.Refusals = true
	tabs := make(map[string]browser.Tab)
	for _, user := range []string{"ann", "bob"} {
		tabs[user] = b.NewTab()
		b.Call("Security.setIgnoreCertificateErrors", map[string]any{"ignore": true})
		b.Open(site + "/?name=" + user)
		b.Shows("#status", "Connected")
	}
	b.Shows("#online", "^ann, bob$")
	b.Call("Input.dispatchMouseEvent", map[string]any{"type": "mouseMoved", "x": 200, "y": 300})
	b.Switch(tabs["ann"])
	b.Shows("#cursors", "^bob$")

	for _, tab := range tabs {
		b.Switch(tab)
		b.Run(chatter)
	}
	for _, n := range nodes {
		if code, err := n.Stop(t.Context()); code != 0 || err != nil {
			t.Fatalf("a node has stopped with %d, %v", code, err)
		}
		n.start(t)
		n.await(t)
		for _, tab := range tabs {
			b.Switch(tab)
			b.Shows("#status", "Connected")
		}
	}

	want := make(map[string]string)
	for user, tab := range tabs {
		b.Switch(tab)
		said, err := strconv.Atoi(b.Run(`() => { clearInterval(timer); return String(said); }`))
		must(t, err)
		if b.Run(`() => String(reconnected)`) == "0" {
			t.Errorf("the page of %s has never reconnected", user)
		}
		t.Logf("%s has sent %d lines", user, said)
		for i := 1; i <= said; i++ {
			want[user] += fmt.Sprintf("%s: %d\n", user, i)
		}
	}
	for reader, tab := range tabs {
		b.Switch(tab)
		for writer, lines := range want {
			var got string
			poll.Within(t, patience, reader+" has all lines of "+writer, func() bool {
				got = b.Run(`(user) => [...document.querySelectorAll("li")].map((li) => li.textContent + "\n").filter((line) => line.startsWith(user)).join("")`, writer)
				return len(got) >= len(lines)
			})
			if got != lines {
				t.Errorf("%s has these lines of %s:\n%s", reader, writer, got)
			}
		}
	}

	b.CloseTab(tabs["bob"])
	b.Switch(tabs["ann"])
	b.Shows("#online", "^ann$")
}
