package node

import (
	"os"
	"testing"
)

func TestEvidenceOnPostgresIsInTheMirror(t *testing.T) {
	t.Parallel()
	cfg := &Config{Store: "postgres://localhost/quern", Node: "n1", DataDir: t.TempDir()}
	files := newCrashFiles(cfg)
	if err := files.WriteAt("traces", []byte("x"), 0); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(cfg.DataDir)
	if err != nil || len(entries) != 1 || entries[0].Name() != "backup.mirror" {
		t.Errorf("a node refuses a directory with %v, %v", entries, err)
	}
	if got := string(files.Take("traces")); got != "x" {
		t.Errorf("the file has %q", got)
	}
}
