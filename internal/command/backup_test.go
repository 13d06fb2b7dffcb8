package command

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

// TestBackupAndRestore follows the steps in docs/reference/backup.md, and also tries likely mistakes.
func TestBackupAndRestore(t *testing.T) {
	dir := t.TempDir()
	data, backups, restored := filepath.Join(dir, "data"), filepath.Join(dir, "backups"), filepath.Join(dir, "restored")
	node, err := quern.Open(t.Context(), quern.Config{DataDir: data, Listen: "127.0.0.1:0", BackupDir: backups, BackupEvery: -1})
	if err != nil {
		t.Fatal(err)
	}
	addr := node.GRPCAddr()
	t.Setenv("QUERN_STORE", "postgres://127.0.0.1:1/unused") // the flag --data takes precedence
	for _, step := range []struct {
		args string
		code int
		says string
	}{
		{"counter set a 7 --addr ADDR", 0, "7\n"},
		{"backup --addr ADDR", 0, backups},
		{"backup daily --addr ADDR --json", 0, `{"path":"` + filepath.Join(backups, "daily")},
		{"backup .. --addr ADDR", 1, "--backup-dir"},
		{"backup OUT --data DATA", 1, "without --data to back up through the node"},
		{"restore BACKUPS --data DATA", 1, "in use"},
		{"", 0, ""}, // stop the node
		{"backup --addr ADDR", 4, "--data"},
		{"backup --data DATA", 2, "a destination directory for the backup is required"},
		{"backup OUT --data NONE", 2, "contains no node data"},
		{"backup BACKUPS --data DATA", 0, " is new"},
		{"restore --data RESTORED --store embedded", 2, "missing <backup>"},
		{"restore BACKUPS --data RESTORED --server a=postgres://127.0.0.1:1/d", 2, "--server: requires --store"},
		{"restore BACKUPS --store postgres://127.0.0.1:1/d --server postgres://u:p@127.0.0.1:1/d?a=b", 2, "must have the form NAME=URL"},
		{"restore BACKUPS --store postgres://127.0.0.1:1/d --server a=x --server a=y", 2, "two servers are named a"},
		{"restore --store postgres://127.0.0.1:1/d --dry-run", 2, "missing <backup>"},
		{"restore BACKUPS --store postgres://127.0.0.1:1/d --dry-run", 0, "is intact"},
		{"restore BACKUPS --store postgres://127.0.0.1:1/d --data RESTORED", 2, "one or the other"},
		{"restore NONE --data RESTORED", 1, "no backup"},
		{"restore BACKUPS --dry-run", 0, "is intact"},
		{"restore BACKUPS --data DATA", 1, "not empty"},
		{"restore BACKUPS --data DATA", 1, "msg=audit command=restore user="},
		{"restore BACKUPS --store postgres://u:secret@127.0.0.1:1/d", 1, "to=postgres://u:xxxxx@127.0.0.1:1/d"},
		{"backup OUT --data DATA", 0, " result=ok from="},
		{"restore BACKUPS --data RESTORED", 0, "quern grain resume"},
		{"restore BACKUPS --data RESTORED", 1, "not empty"},
	} {
		if step.args == "" {
			if err := node.Close(t.Context()); err != nil {
				t.Fatal(err)
			}
			continue
		}
		args := strings.Fields(step.args)
		for i, arg := range args {
			for name, path := range map[string]string{"ADDR": addr, "DATA": data, "BACKUPS": backups, "RESTORED": restored, "NONE": filepath.Join(dir, "none"), "OUT": filepath.Join(dir, "out")} {
				if arg == name {
					args[i] = path
				}
			}
		}
		var out bytes.Buffer
		if code := Run(t.Context(), args, &out, &out); code != step.code || !strings.Contains(out.String(), step.says) {
			t.Errorf("%s: exit code %d, %s", step.args, code, &out)
		}
	}
	if _, err := os.Stat(filepath.Join(dir, "none")); err == nil {
		t.Error("a failed backup created a directory")
	}
	again, err := quern.Open(t.Context(), quern.Config{DataDir: restored})
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close(t.Context())
	if n, err := again.Counter("a").Get(t.Context()); n != 7 || err != nil {
		t.Errorf("the restored counter has %d, %v", n, err)
	}
}
