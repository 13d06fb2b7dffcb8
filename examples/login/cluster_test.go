//go:build long

package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestMain lets the test binary stand in for the program.
func TestMain(m *testing.M) {
	if os.Getenv("LOGIN_MAIN") != "" {
		main()
	}
	m.Run()
}

// node is the program as a process.
type node struct {
	*nodeproc.Process

	url string
}

func startNode(t *testing.T, name, consul string, p *fakeProvider) node {
	t.Helper()
	program, err := os.Executable()
	must(t, err)
	data := t.TempDir()
	web := freeport.Addr(t)
	cmd := exec.Command(program, "--node", name, "--data", data, "--consul", consul, "--cluster", "notes",
		"--listen", freeport.Addr(t), "--http", freeport.Addr(t), "--web", web)
	cmd.SysProcAttr = nodeproc.EndWithParent()
	cmd.Env = append(os.Environ(), "LOGIN_MAIN=1")
	for name, value := range p.settings() {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	process, err := nodeproc.Run(cmd, data)
	must(t, err)
	t.Cleanup(process.Kill)
	return node{process, "http://" + web}
}

// await waits until the node can check sessions all over the key space.
func (n node) await(t *testing.T) {
	t.Helper()
	for i := range 500 {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodHead, n.url, nil)
		must(t, err)
		r.AddCookie(&http.Cookie{Name: "__Host-session", Value: fmt.Sprint(i)})
		must(t, n.Until(t.Context(), func() bool {
			got, err := http.DefaultClient.Do(r)
			return err == nil && got.Body.Close() == nil && got.StatusCode == http.StatusOK
		}))
	}
}

func TestThreeNodes(t *testing.T) {
	t.Chdir("../..") // Consul is among the tools of Quern's module
	consul := testservice.Consul(t, consulproc.Options{})
	p := newFakeProvider(t)
	var nodes []node
	for _, name := range []string{"n1", "n2", "n3"} {
		nodes = append(nodes, startNode(t, name, consul.Addr(), p))
	}
	for _, n := range nodes {
		n.await(t)
	}

	// A session and an unfinished login both outlive the node on which they began.
	laptop := newBrowser(t, nodes[0].url)
	ann := laptop.logIn(p, "ann")
	phone := newBrowser(t, nodes[0].url)
	asked := phone.begin()
	nodes[0].Kill()
	for _, n := range nodes[1:] {
		n.await(t)
	}
	phone.node = nodes[1].url
	phone.finish(p.approve(asked, "ann"), http.StatusSeeOther)
	laptop.node = nodes[1].url
	laptop.wantUser(ann)

	// A logout on one node ends the session and its watch on another.
	tab := laptop.clone()
	tab.node = nodes[2].url
	rest := tab.watch(ann)
	laptop.send("POST", "/logout", "{}", http.StatusOK)
	tab.wantUser("")
	rest()
	phone.wantUser(ann)
}
