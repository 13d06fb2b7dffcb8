//go:build system

package e2e

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestReminderEndsTheProcess runs a reminder that crashes the node. The log must name the grain,
// a paused start must succeed, and the reminder can then be dropped.
func TestReminderEndsTheProcess(t *testing.T) {
	t.Parallel()
	const dirVariable = "CRASH_LOOP_DIR"
	set, ring := grains.Write[int, int]("Bomb", "Set"), grains.Write[int, int]("Bomb", "Ring")
	bombs := grains.New("Bomb",
		grains.OnWrite(set, func(_ *int, t *grains.Turn, _ int) (int, error) {
			ring.Send(t, t.Key(), 0, grains.After(0))
			return 0, nil
		}),
		grains.OnWrite(ring, func(*int, *grains.Turn, int) (int, error) {
			go func() { panic("boom") }()
			select {}
		}))
	open := func(dir string, paused bool, log *slog.Logger) *quern.Node {
		node, err := quern.Open(t.Context(), quern.Config{DataDir: dir, Shards: 2, Kinds: []*grains.Kind{bombs}, Paused: paused, Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		return node
	}
	if dir := os.Getenv(dirVariable); dir != "" {
		if err := open(dir, false, slog.New(slog.NewTextHandler(os.Stderr, nil))).ResumeGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		<-t.Context().Done()
	}

	dir := t.TempDir()
	node := open(dir, true, nil)
	if _, err := set.Call(t.Context(), node, "culprit", 0); err != nil {
		t.Fatal(err)
	}
	if err := node.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	// A crash just after an orderly restart can go unnoticed, and then costs one more process.
	for crashes := 1; ; crashes++ {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=1m")
		child.Env = append(os.Environ(), dirVariable+"="+dir)
		out, _ := child.CombinedOutput() // the child is expected to fail
		if !bytes.Contains(out, []byte("panic: boom")) || crashes == 5 {
			t.Fatalf("process %d has not crashed, or has left no evidence:\n%s", crashes, out)
		}
		if _, err := os.Stat(filepath.Join(dir, "crashes")); err == nil {
			break
		}
	}

	var log strings.Builder
	node = open(dir, true, slog.New(slog.NewTextHandler(&log, nil)))
	var waiting []struct{ ID, Status string }
	if err := json.Unmarshal([]byte(messagesAt(t, node, "Bomb", "culprit")), &waiting); err != nil || len(waiting) != 1 || waiting[0].Status != "paused" {
		t.Fatalf("%+v wait: %v", waiting, err)
	}
	if err := node.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainWrite, Key: "culprit", Reply: new(quernv1.GrainReply), Request: &quernv1.GrainCommand{
		Kind: "Bomb", Key: "culprit", Method: invoke.GrainDrop, Request: []byte(strconv.Quote(waiting[0].ID)), Encoding: quernv1.Encoding_ENCODING_JSON,
	}}); err != nil {
		t.Fatal(err)
	}
	if err := node.ResumeGrains(t.Context()); err != nil {
		t.Fatal(err)
	}
	if left := messagesAt(t, node, "Bomb", "culprit"); left != "[]" {
		t.Errorf("%s still wait", left)
	}
	if err := node.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if !strings.Contains(log.String(), `kind=Bomb key=culprit method=Bomb/Ring evidence="a panic"`) {
		t.Errorf("the log does not name the grain:\n%s", &log)
	}
}
