package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern"
)

// TestRemotePathsAreRefused checks that no command creates a local directory for a URL or a path
// on another machine.
func TestRemotePathsAreRefused(t *testing.T) {
	t.Chdir(t.TempDir())
	backups := t.TempDir()
	n := openPurses(t, quern.Config{DataDir: t.TempDir(), BackupDir: backups, BackupEvery: -1, Shards: 1})
	for _, target := range []string{"gs://bucket/x", "nas:/vol/q", "ann@nas:backups", `\\nas\backups`} {
		for _, args := range [][]string{
			{"backup", target},
			{"backup", target, "--data", "data"},
			{"restore", backups, "--data", target},
			{"restore", target},
			{"export", target},
			{"import", target},
			{"debug", target, "--profile", "0s"},
			{"cert", "ca", target},
			{"bench", "run", "--duration", "1ms", "--out", target},
		} {
			if got := newFake().try(t, args...); got.code != exitUsage || !strings.Contains(got.stderr, "not a local path") {
				t.Errorf("%v: %v", args, got)
			}
		}
		if _, err := n.Backup(t.Context(), target); err == nil {
			t.Errorf("Node.Backup wrote to %s", target)
		}
	}
	if made, _ := os.ReadDir("."); len(made) > 0 {
		t.Errorf("the commands made %v", made)
	}
	// If the URL also exists as a local path, the command accepts the path, but the node still
	// rejects the path as a destination.
	if err := os.MkdirAll("gs:/bucket/x", 0o700); err != nil {
		t.Fatal(err)
	}
	if said := command(t, exitFailed, n, "backup", "gs://bucket/x"); !strings.Contains(said, "not a local path") {
		t.Error(said)
	}
	command(t, 0, n, "backup", "./nas:/on-purpose")
	command(t, 0, n, "backup", "2026-12-26T10:00:00")
}

func TestTildeIsTheHomeDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	home := t.TempDir()
	t.Setenv("HOME", home)
	got := newFake().try(t, "cert", "ca", "~/tls")
	if _, err := os.Stat(filepath.Join(home, "tls", "ca.crt")); err != nil {
		t.Errorf("%v\n%v", err, got)
	}
}
