//go:build system

package main

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/workflow"
)

func TestPythonWorker(t *testing.T) {
	t.Parallel()
	python, err := exec.LookPath("python3")
	if err != nil {
		python, err = exec.LookPath("../../.tools/grpcio/python")
	}
	if err != nil {
		testservice.Lacking(t, "python3", err.Error())
	}
	testservice.Used(t, "python3", python)
	testWorker(t, exec.CommandContext(t.Context(), python, "worker.py"))
}

func TestTypeScriptWorker(t *testing.T) {
	t.Parallel()
	js := testservice.TypeScript(t)
	source, err := os.ReadFile("worker.ts")
	if err == nil {
		err = os.WriteFile(filepath.Join(js.Dir, "worker.mts"), source, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	js.Run(t, "node_modules/tsc/bin/tsc", "--strict", "--skipLibCheck", "--target", "es2022", "--module", "nodenext", "worker.mts")
	testWorker(t, js.Command(t, "worker.mjs"))
}

// testWorker lets a worker lose replies and a lease, and restarts its node. No lease expires meanwhile, so
// a job would never end if the worker did not repeat its calls.
func testWorker(t *testing.T, worker *exec.Cmd) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	limits := workflow.Limits{Retries: workflow.Retries{Timeout: time.Hour, Attempts: 2, First: time.Millisecond}}
	config := quern.Config{
		DataDir: t.TempDir(), HTTP: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler),
		Kinds: []*grains.Kind{NewParcelKind(), notices, NewLabelsKind(limits)},
	}
	var node atomic.Pointer[quern.Node]
	open := func() {
		opened, err := quern.Open(ctx, config)
		if err != nil {
			t.Fatal(err)
		}
		node.Store(opened)
	}
	open()
	defer func() { _ = node.Load().Close(context.WithoutCancel(ctx)) }()

	link := &faultyLink{node: &node, failed: make(chan struct{}, 1)}
	server := httptest.NewServer(link.handler(ctx))
	defer server.Close()
	worker.Args = append(worker.Args, server.URL)
	worker.Env = append(os.Environ(), "no_proxy=127.0.0.1")
	worker.Stderr = t.Output()
	if err := worker.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = worker.Process.Kill()
		_ = worker.Wait()
	}()

	if p := ship(ctx, t, node.Load(), "p1", "1 Mill Lane"); p.Label != "1 MILL LANE" {
		t.Errorf("after lost replies: %+v", p)
	}
	if err := node.Load().Close(ctx); err != nil {
		t.Fatal(err)
	}
	select {
	case <-link.failed:
	case <-ctx.Done():
		t.Fatal("the worker has not called the stopped node")
	}
	open()
	if p := ship(ctx, t, node.Load(), "p2", ""); !strings.Contains(p.Problem, "the address is empty") {
		t.Errorf("after a restart: %+v", p)
	}

	if p := ship(ctx, t, node.Load(), "p3", rejected); !strings.Contains(p.Problem, "INVALID_FIELD") {
		t.Errorf("after a rejected result: %+v", p)
	}

	link.interrupt.Store(true)
	if _, err := LabelsAt(node.Load(), "main").Add(ctx, workflow.Job[string]{ID: interrupted, Request: "2 Mill Lane"}); err != nil {
		t.Fatal(err)
	}
	for left, err := range LabelsAt(node.Load(), "main").WatchStats(ctx) {
		if err != nil {
			t.Fatal(err)
		}
		if left == (workflow.Stats{}) {
			return
		}
	}
	t.Error("the worker has not gone on after a lost lease")
}

// ship returns a parcel once its job has ended.
func ship(ctx context.Context, t *testing.T, node *quern.Node, key, address string) Parcel {
	t.Helper()
	if err := ParcelAt(node, key).Ship(ctx, Parcel{Address: address}); err != nil {
		t.Fatal(err)
	}
	for p, err := range ParcelAt(node, key).WatchShow(ctx) {
		if err != nil {
			t.Fatal(err)
		}
		if p.Label != "" || p.Problem != "" {
			return p
		}
	}
	t.Fatal(ctx.Err())
	return Parcel{}
}

const (
	interrupted = "interrupted"
	rejected    = "REJECTED" // the link turns this label into a value of another type
)

// faultyLink connects a worker to the current node. It loses the first reply of each method.
type faultyLink struct {
	node      *atomic.Pointer[quern.Node]
	answered  sync.Map      // the paths
	failed    chan struct{} // gets a value if the node cannot be reached
	interrupt atomic.Bool   // if set, the next Finish comes after an Interrupt
}

func (l *faultyLink) handler(ctx context.Context) http.Handler {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "http", l.node.Load().HTTPAddr()
			body, _ := io.ReadAll(r.In.Body) // the node rejects a part of a request
			body = bytes.Replace(body, []byte(`"`+rejected+`"`), []byte("{}"), 1)
			r.Out.Body, r.Out.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
			if r.In.URL.Path == "/Labels/Finish" && l.interrupt.Swap(false) {
				_ = LabelsAt(l.node.Load(), "main").Interrupt(ctx, interrupted)
			}
		},
		ModifyResponse: func(r *http.Response) error {
			if _, again := l.answered.LoadOrStore(r.Request.URL.Path, true); !again {
				_ = r.Body.Close()
				panic(http.ErrAbortHandler)
			}
			return nil
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) {
			select {
			case l.failed <- struct{}{}:
			default:
			}
			panic(http.ErrAbortHandler)
		},
	}
}
