//go:build system

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// asProgram is the environment variable that makes the test binary run the example.
const asProgram = "AGENT_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	m.Run()
}

// start runs the example as a process with the given input.
func start(t *testing.T, input string, args ...string) *nodeproc.Process {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env, cmd.Stdin = append(os.Environ(), asProgram+"=1", "AGENT_API_KEY="), strings.NewReader(input)
	p, err := nodeproc.Run(cmd, "")
	must(t, err)
	t.Cleanup(p.Kill)
	return p
}

// TestAnswerSurvivesAKill kills the process in the middle of an answer. A client that follows the
// conversation across the crash must end up with only the second answer.
func TestAnswerSurvivesAKill(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var requests atomic.Int32
	reconnected := make(chan struct{})
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // so that the server notices when the process dies
		if requests.Add(1) == 1 {
			sendToken(w, "It is probably")
			<-r.Context().Done()
			return
		}
		sendToken(w, "Paris.")
		select {
		case <-reconnected:
			fmt.Fprint(w, "data: [DONE]\n\n")
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(service.Close)
	addr := freeport.Addr(t)
	args := []string{"-url", service.URL, "-data", t.TempDir(), "-listen", addr}
	p := start(t, "What is the capital of France?\n", args...)
	must(t, p.Until(ctx, func() bool { return strings.Contains(p.Stdout(), "probably") }))

	c, err := client.Dial(ctx, addr)
	must(t, err)
	defer c.Close()
	const question = "you: What is the capital of France?\nagent: "
	follower := screen{out: io.Discard}
following:
	for entry, err := range Events.Follow(ctx, c, "default", 0) {
		if err != nil {
			t.Fatalf("%v; the follower shows %q, and the process has logged:\n%s", err, follower.text(), p.Stderr())
		}
		follower.apply(entry.Value)
		switch follower.text() {
		case question + "It is probably":
			p.Kill()
			p = start(t, "", args...)
		case question + "Paris.":
			close(reconnected)
			break following
		}
	}

	if code, err := p.Wait(ctx); code != 0 || err != nil {
		t.Fatalf("the second process exited with %d, %v:\n%s", code, err, p.Stderr())
	}
	if got, want := p.Stdout(), question+"It is probably [starting over]\nagent: Paris.\n\n"; got != want || requests.Load() != 2 {
		t.Errorf("after %d requests the second process has printed %q, want 2 requests and %q", requests.Load(), got, want)
	}
}

func TestRunsWithoutAService(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	p := start(t, "Hello\n", "-data", t.TempDir())
	must(t, p.Until(ctx, func() bool { return strings.Contains(p.Stdout(), `You wrote "Hello"`) }))
	if code, err := p.Stop(ctx); code != 0 || err != nil {
		t.Errorf("the process exited with %d, %v:\n%s", code, err, p.Stderr())
	}
}
