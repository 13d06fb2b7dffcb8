//go:build system

package machine

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// groupsEnv is the environment variable that names a directory whose files replace those in
// /proc/self. If the variable is set, the test binary only prints the memory limit that it finds.
const groupsEnv = "QUERN_TEST_GROUPS"

func TestMain(m *testing.M) {
	if dir := os.Getenv(groupsEnv); dir != "" {
		if err := findIn(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// findIn mounts the files of dir over those in /proc/self, and prints the result of FindMemory.
func findIn(dir string) error {
	for _, name := range []string{"cgroup", "mountinfo"} {
		if err := syscall.Mount(filepath.Join(dir, name), "/proc/self/"+name, "", syscall.MS_BIND, ""); err != nil {
			return fmt.Errorf("bind %s: %w", name, err)
		}
	}
	m := FindMemory()
	failed := m.Err != nil
	m.Err = nil
	return json.NewEncoder(os.Stdout).Encode(found{m, failed})
}

type found struct {
	Memory
	Failed bool
}

// groups writes the given control group files, and the two files for /proc/self.
func groups(t *testing.T, cgroup, fstype string, files map[string]string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if fstype != "" {
		files["mountinfo"] = fmt.Sprintf("30 1 0:1 / %s rw - %s cgroup rw,memory\n", dir, fstype)
	} else {
		files["mountinfo"] = ""
	}
	files["cgroup"] = cgroup + "\n"
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestMemoryIsTheControlGroups(t *testing.T) {
	t.Parallel()
	all, err := memlimit.FromSystem()
	if err != nil {
		t.Fatal(err)
	}
	const limit = 128 << 20
	for name, tt := range map[string]struct {
		cgroup, fstype string
		files          map[string]string
		heap           string
		want           found
	}{
		"version 2":             {"0::/a/b", "cgroup2", map[string]string{"a/b/memory.max": "134217728\n"}, "", found{Memory{limit, "control group", nil}, false}},
		"version 2, its parent": {"0::/a/b", "cgroup2", map[string]string{"a/b/memory.max": "max\n", "a/memory.max": "134217728\n"}, "", found{Memory{limit, "control group", nil}, false}},
		"version 1":             {"4:memory:/a", "cgroup", map[string]string{"a/memory.limit_in_bytes": "134217728\n"}, "", found{Memory{limit, "control group", nil}, false}},
		"version 1, its parent": {"4:memory:/a", "cgroup", map[string]string{
			"a/memory.limit_in_bytes": "9223372036854771712\n", "a/memory.stat": "hierarchical_memory_limit 134217728\n",
		}, "", found{Memory{limit, "control group", nil}, false}},
		"throttled": {"0::/a/b", "cgroup2", map[string]string{
			"a/b/memory.max": "268435456\n", "a/b/memory.high": "134217728\n",
		}, "", found{Memory{limit, "control group", nil}, false}},
		"throttled by the root of a container": {"0::/a", "cgroup2", map[string]string{
			"a/memory.high": "max\n", "memory.high": "134217728\n",
		}, "", found{Memory{limit, "control group", nil}, false}},
		"no limit":            {"0::/a", "cgroup2", map[string]string{"a/memory.max": "max\n"}, "", found{Memory{all, "machine", nil}, false}},
		"above the machine's": {"0::/a", "cgroup2", map[string]string{"a/memory.max": "9000000000000000000\n"}, "", found{Memory{all, "machine", nil}, false}},
		"out of sight":        {"0::/a", "", map[string]string{}, "", found{Memory{all, "machine", nil}, true}},
		"a smaller heap":      {"0::/a", "cgroup2", map[string]string{"a/memory.max": "134217728\n"}, "16MiB", found{Memory{32 << 20, "heap limit", nil}, false}},
		"a larger heap":       {"0::/a", "cgroup2", map[string]string{"a/memory.max": "134217728\n"}, "100MiB", found{Memory{limit, "control group", nil}, false}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.CommandContext(t.Context(), os.Args[0])
			cmd.Env = append(os.Environ(), groupsEnv+"="+groups(t, tt.cgroup, tt.fstype, tt.files), "GOMEMLIMIT="+tt.heap)
			cmd.SysProcAttr = &syscall.SysProcAttr{
				Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
				UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
				GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
			}
			var stderr strings.Builder
			cmd.Stderr = &stderr
			out, err := cmd.Output()
			if errors.Is(err, os.ErrPermission) || strings.Contains(stderr.String(), "bind ") {
				testservice.Impossible(t, "mount namespace", fmt.Sprint(err, stderr.String()))
			}
			var got found
			if err := errors.Join(err, json.Unmarshal(out, &got)); err != nil || got != tt.want {
				t.Errorf("%+v, want %+v: %v %s", got, tt.want, err, &stderr)
			}
		})
	}
}
