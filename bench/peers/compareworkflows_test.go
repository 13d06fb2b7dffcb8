//go:build long

package peers

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/workflow"
)

// stepsArgument is like serveArgument for a process that embeds a node, and serves a workflow at stepsPath. An address
// and a data directory follow.
const (
	stepsArgument = "steps"
	stepsPath     = "/Steps/Run"
)

// runSteps is the main function of such a process.
func runSteps(addr, dir string) {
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
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	handle(mux, stepsPath, func(ctx context.Context, id, _ string, n int64) (int64, error) {
		if _, err := steps.Start.Call(ctx, node, id, n); err != nil {
			return 0, err
		}
		return steps.Wait(ctx, node, id)
	})
	server := &http.Server{Addr: addr, Handler: mux, ReadHeaderTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}

// runWorkflow runs the workflow on a server, and checks its result.
func runWorkflow(ctx context.Context, server httpBank, id uint64) error {
	reply, err := server.post(ctx, stepsPath, strconv.FormatUint(id, 36), "4")
	if err == nil && strings.TrimSpace(string(reply)) != "7" {
		return fmt.Errorf("the workflow has returned %q, want 7", reply)
	}
	return err
}

// startSteps starts a program whose last two arguments are its address and its store.
func startSteps(t *testing.T, store string, command ...string) httpBank {
	t.Helper()
	addr := freeAddrs(t, 1)[0]
	p := run(t, exec.Command(command[0], append(command[1:], addr, store)...))
	server := newHTTPBank(t, routes{}, addr)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, p.Until(ctx, func() bool { return runWorkflow(ctx, server, 0) == nil }))
	return server
}

// TestCompareWorkflows runs a workflow of three steps for each HTTP request, which waits for the result.
func TestCompareWorkflows(t *testing.T) {
	rounds, d := comparison(t)
	self, err := os.Executable()
	must(t, err)
	restateName, restate := startRestate(t)
	postgres, newSchema := startPostgres(t)
	database := fmt.Sprintf("%s&pool_max_conns=%d", newSchema("dbos"), tunedConnections)
	contender := func(name string, server httpBank) Contender {
		return Contender{name, func(ctx context.Context, d time.Duration) (float64, error) {
			return loop(overLoopback, d, func(*rand.Rand, int) func() (int, error) {
				return func() (int, error) { return 1, runWorkflow(ctx, server, rand.Uint64()) }
			})
		}}
	}
	result, err := Compare(t.Context(), rounds, d,
		contender("Quern", startSteps(t, t.TempDir(), self, stepsArgument)),
		contender(restateName, restate),
		contender("DBOS on "+postgres, startSteps(t, database, findAlternative(t, "dbossteps"))))
	report(t, result, err)
	var figures table
	figures.compare("three steps over HTTP", ratioColumn, result, 0, 1, 2)
	figures.publish(t)
}
