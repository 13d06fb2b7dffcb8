package command

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

// TestRestoreAt checks what the commands say about a continuous backup. Package internal/node tests the data.
func TestRestoreAt(t *testing.T) {
	backups := filepath.Join(t.TempDir(), "backups")
	node, err := quern.Open(t.Context(), quern.Config{
		DataDir: t.TempDir(), Shards: 4, Listen: "127.0.0.1:0", BackupDir: backups, BackupContinuous: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close(t.Context())
	says := func(code int, want string, args ...string) {
		t.Helper()
		var out bytes.Buffer
		if got := Run(t.Context(), args, &out, &out); got != code || !strings.Contains(out.String(), want) {
			t.Errorf("%v: exit code %d, %s", args, got, &out)
		}
	}
	says(0, "backed up", "backup", "--addr", node.GRPCAddr())
	says(0, "7", "counter", "set", "a", "7", "--addr", node.GRPCAddr())
	says(0, "the continuous backup is ", "top", "--addr", node.GRPCAddr())
	if err := node.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	says(0, "can restore ", "restore", backups, "--dry-run")
	says(0, "Commits left out: 0.", "restore", backups, "--dry-run")
	says(0, `"commits_left_out":0,"purges_repeated":0,"later_log_incomplete":false,"restorable":[{"from":`, "restore", backups, "--dry-run", "--json")
	says(1, "the first time that can be reached is", "restore", backups, "--dry-run", "--at", "1h ago")
	says(2, "is ambiguous", "restore", backups, "--at", "yesterday 2:02")
	says(2, "not a time", "restore", backups, "--at", "noon")
	says(2, "missing <backup>", "restore", "--store", "postgres://127.0.0.1:1/d", "--at", "1h ago")
}
