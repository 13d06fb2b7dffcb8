package command

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// openSender starts a node whose method Sender/Send runs a function. The result runs a command, which must
// succeed, and returns its output.
func openSender(t *testing.T, send func(*grains.Turn, int)) func(args ...string) string {
	t.Helper()
	kind := grains.New("Sender", grains.OnWrite(grains.Write[int, int]("Sender", "Send"), func(_ *int, t *grains.Turn, n int) (int, error) {
		send(t, n)
		return 0, nil
	}), grains.OnWrite(grains.Write[string, int]("Sender", "Expire"), func(*int, *grains.Turn, string) (int, error) { return 0, nil }))
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), Shards: 4, Listen: "127.0.0.1:0", Kinds: []*grains.Kind{kind}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	return func(args ...string) string {
		t.Helper()
		var stdout, stderr bytes.Buffer
		if code := Run(t.Context(), append(args, "--addr", node.GRPCAddr()), &stdout, &stderr); code != 0 {
			t.Fatalf("%v exited with %d: %s", args, code, &stderr)
		}
		return stdout.String()
	}
}

func TestMessagesToMistypedKind(t *testing.T) {
	command := openSender(t, func(t *grains.Turn, n int) { grains.Write[int, int]("Walet", "Take").Send(t, "w", n) })
	command("grain", "call", "Sender/Send", "s", "4711")
	command("grain", "call", "Sender/Send", "s", "4712")
	var listed string
	poll.Within(t, time.Minute, "both messages are stuck", func() bool {
		listed = command("grain", "list", "--stuck")
		return strings.Count(listed, "UNKNOWN_KIND") == 2
	})
	if shown := command("grain", "show", "Walet", "w"); !strings.Contains(shown, " 4711 ") || !strings.Contains(shown, "does not serve kind Walet") {
		t.Errorf("grain show printed %s", shown)
	}
	_, rows, _ := strings.Cut(listed, "\n")
	command("grain", "drop", "Walet", "w", strings.Fields(rows)[2])
	command("grain", "drop", "--all", "Walet", "--confirm", "1")
	if listed := command("grain", "list", "--stuck"); strings.Contains(listed, "Walet") {
		t.Errorf("still stuck: %s", listed)
	}
}
