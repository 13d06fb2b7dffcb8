//go:build long && linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/workflow"
)

// measureAlternatives runs the bank and a workflow over HTTP on the runtimes that a user might choose instead of Quern.
func measureAlternatives(t *trial) {
	node := t.startNode()
	workerd, restate := t.startWorkerd(), t.startRestate()
	banks := []*auditedBank{
		t.openBank(node.system, "account", t.overHTTP(quernRoutes, node.http...)),
		t.openBank(workerd.system, "account", workerd.httpBank),
		t.openBank(restate.system, "account", restate.httpBank),
	}
	t.compareBanks("deposits", deposits, banks)
	t.compareBanks("transfers", transfers, banks)
	t.audit(banks)

	embedded := t.startSteps(figures.OneNode, t.self(workflowRole), t.TempDir())
	store := t.startPostgres()
	dbos := t.startSteps("DBOS on PostgreSQL", exec.Command(t.findAlternative("dbossteps")), store.poolURL())
	dbos.system = dbos.with(store.cpu)
	module, err := os.ReadFile("testdata/dbos/go.mod")
	must(t, err)
	_, version, _ := strings.Cut(string(module), "dbos-transact-golang")
	t.uses("DBOS", version)

	var contenders []figures.Contender
	for _, s := range []webService{embedded, restate, dbos} {
		contenders = append(contenders, s.doing(func(_ int, chance *rand.Rand) (int, error) {
			return 1, runWorkflow(t.Context(), s.httpBank, chance.Uint64())
		}))
	}
	t.compare(figures.Load{Name: "workflows"}, contenders...)
}

// A webService is a system with its connections.
type webService struct {
	system
	httpBank
}

// findAlternative returns the path of a program that "make alternatives" provides.
func (t *trial) findAlternative(program string) string {
	path, err := nodeproc.Find(program, "alternatives")
	if err != nil {
		t.Fatalf("%s is missing; `make alternatives` fetches it", program)
	}
	return path
}

func (t *trial) versionOf(program string) string {
	out, err := exec.CommandContext(t.Context(), program, "--version").Output()
	must(t, err)
	return string(out)
}

func (t *trial) startWorkerd() webService {
	program, addr := t.findAlternative("workerd"), freeport.Addr(t)
	t.uses("workerd", t.versionOf(program))
	config, err := filepath.Abs("testdata/workerd/wrangler.json")
	must(t, err)
	// Each object has several open files. Go raises the limit on those only for itself.
	const raised = `ulimit -n "$(ulimit -Hn)" && exec "$@"`
	server := t.start(exec.Command("sh", "-c", raised, "sh", program, "serve", config, "-s", "http="+addr, "--data-dir", t.TempDir()), "")
	b := t.overHTTP(ownRoutes, addr)
	t.awaitBank(server, b)
	return webService{system{"workerd", figures.CPUOf(server.PID())}, b}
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

func (t *trial) startRestate() webService {
	networks, err := net.Interfaces()
	must(t, err)
	if slices.ContainsFunc(networks, func(i net.Interface) bool { return i.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp }) {
		t.Fatal("Restate asks the internet for updates, so it runs only if loopback is the only network")
	}
	program, dir := t.findAlternative("restate-server"), t.TempDir()
	t.uses("Restate", t.versionOf(program))
	admin, ingress, service := freeport.Addr(t), freeport.Addr(t), freeport.Addr(t)
	config := filepath.Join(dir, "restate.toml")
	must(t, os.WriteFile(config, fmt.Appendf(nil, restateConfig, freeport.Addr(t), admin, ingress), 0o600))
	handlers := t.start(exec.Command(t.findAlternative("restatebank"), service), "")
	server := t.start(exec.Command(program, "--no-logo", "--config-file", config, "--base-dir", filepath.Join(dir, "data")), "")
	operator := t.overHTTP(routes{}, admin)
	t.await(server, func(ctx context.Context) error {
		_, err := operator.post(ctx, "/deployments", "", fmt.Sprintf(`{"uri":"http://%s"}`, service))
		return err
	})
	b := t.overHTTP(restateRoutes, ingress)
	t.awaitBank(server, b)
	return webService{system{"Restate", figures.CPUOf(server.PID(), handlers.PID())}, b}
}

const stepsPath = "/Steps/Run"

// startSteps starts a program that serves the workflow, and whose last two arguments are its address and its store.
func (t *trial) startSteps(name string, cmd *exec.Cmd, store string) webService {
	addr := freeport.Addr(t)
	cmd.Args = append(cmd.Args, addr, store)
	server := t.start(cmd, "")
	web := t.overHTTP(routes{}, addr)
	t.await(server, func(ctx context.Context) error { return runWorkflow(ctx, web, 0) })
	return webService{system{name, figures.CPUOf(server.PID())}, web}
}

// runSteps embeds a node, and serves a workflow of three steps at stepsPath.
func runSteps(addr, dir string) error {
	machine.TuneGC()
	steps, next := workflow.New[int64, int64]("Steps"), workflow.NewStep[int64, int64]("Next")
	kind := steps.Kind(func(w *workflow.Run, n int64) (_ int64, err error) {
		for i := 0; i < 3 && err == nil; i++ {
			n, err = next.Do(w.Scope(i), n)
		}
		return n, err
	}, workflow.OnStep(next, func(_ *workflow.Attempt, n int64) (int64, error) { return n + 1, nil }))
	node, err := quern.Open(context.Background(), quern.Config{DataDir: dir, Kinds: []*grains.Kind{kind}})
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	handle(mux, stepsPath, func(ctx context.Context, id, _ string, n int64) (int64, error) {
		if _, err := steps.Start.Call(ctx, node, id, n); err != nil {
			return 0, err
		}
		return steps.Wait(ctx, node, id)
	})
	return http.ListenAndServe(addr, mux)
}

// runWorkflow runs the workflow on a server, and checks its result.
func runWorkflow(ctx context.Context, server httpBank, id uint64) error {
	reply, err := server.post(ctx, stepsPath, strconv.FormatUint(id, 36), "4")
	if err == nil && strings.TrimSpace(string(reply)) != "7" {
		return fmt.Errorf("the workflow has returned %q, want 7", reply)
	}
	return err
}
