//go:build system

package crash

import (
	"bufio"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// TestLogReaderExits checks that a node survives the lines that it logs when it stops.
func TestLogReaderExits(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), binary(t), "serve", "--data", dataFolder(t), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	log, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(log); lines.Scan() && !strings.Contains(lines.Text(), "node is ready"); {
	}
	log.Close()
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("the node has ended with %v", err)
	}
}
