//go:build system

package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// TestPackage builds the Debian package around a stub that only prints a version. The test
// installs the package in a temporary directory, verifies the systemd unit, and purges the
// package.
func TestPackage(t *testing.T) {
	t.Parallel()
	for _, tool := range []string{"dpkg-deb", "dpkg", "deb-systemd-helper", "systemd-sysusers", "systemd-analyze"} {
		if _, err := exec.LookPath(tool); err != nil {
			testservice.Impossible(t, "packages", err.Error())
		}
	}
	if os.Geteuid() != 0 {
		testservice.Impossible(t, "packages", "dpkg needs root")
	}
	folder, root := t.TempDir(), t.TempDir()
	program := filepath.Join(folder, "quern")
	if err := os.WriteFile(program, []byte("#!/bin/sh\necho '{\"version\":\"v1.2.3-rc.1\"}'\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	run(t, "../../../../scripts/deb.sh", program, folder)
	// Create the directories and files that dpkg and systemd expect.
	for _, dir := range []string{"var/lib/dpkg/updates", "var/lib/dpkg/info", "etc", "lib/systemd"} {
		if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(root, "var/lib/dpkg/status"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "cp", "-r", "/lib/systemd/system", filepath.Join(root, "lib/systemd"))
	dpkg := []string{"--root=" + root, "--force-script-chrootless", "--force-depends"}
	run(t, "dpkg", append(dpkg, "--install", filepath.Join(folder, "quern_1.2.3~rc.1_"+run(t, "dpkg", "--print-architecture")+".deb"))...)
	if said := run(t, "systemd-analyze", "--root="+root, "--man=no", "verify", "quern.service"); strings.Contains(said, "quern.service") {
		t.Error(said)
	}

	data := filepath.Join(root, "var/lib/quern/states")
	if err := os.MkdirAll(data, 0o755); err != nil {
		t.Fatal(err)
	}
	run(t, "dpkg", append(dpkg, "--purge", "quern")...)
	if _, err := os.Stat(data); err != nil {
		t.Errorf("the data is gone: %v", err)
	}
	for _, gone := range []string{"usr/bin/quern", "etc/quern/quern.yaml", "etc/systemd/system/multi-user.target.wants/quern.service"} {
		if _, err := os.Lstat(filepath.Join(root, gone)); err == nil {
			t.Errorf("%s is still there", gone)
		}
	}
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", program, args, err, out)
	}
	return strings.TrimSpace(string(out))
}
