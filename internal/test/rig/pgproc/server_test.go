//go:build linux && system

package pgproc_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestServerLeavesNothing kills, restarts and stops a server. The test checks that the server's
// directory is removed, along with a directory left by an earlier server whose owning process has
// exited.
func TestServerLeavesNothing(t *testing.T) {
	gone := exec.CommandContext(t.Context(), "true")
	if err := gone.Run(); err != nil {
		t.Fatal(err)
	}
	left, err := os.MkdirTemp("", "quern-pg") //nolint:usetesting // sweep searches only this directory
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(left, "owner"), []byte(strconv.Itoa(gone.ProcessState.Pid())), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := pgproc.Start(t.Context())
	if errors.Is(err, pgproc.ErrMissing) {
		testservice.Lacking(t, "postgresql", err.Error())
	}
	if err != nil {
		t.Fatal(err)
	}
	home := filepath.Dir(s.Socket())
	if len(s.Socket()) >= 100 {
		t.Errorf("the socket's path is too long: %s", s.Socket())
	}
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"kill", s.Kill},
		{"kill again", s.Kill},
		{"start", func() error { return s.Start(t.Context()) }},
		{"stop", s.Stop},
		{"start again", func() error { return s.Start(t.Context()) }},
		{"kill at last", s.Kill},
		{"close", s.Close},
	} {
		if err := step.do(); err != nil {
			t.Errorf("%s: %v", step.name, err)
		}
	}
	for _, folder := range []string{home, left} {
		if _, err := os.Stat(folder); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s is left: %v", folder, err)
		}
	}
}
