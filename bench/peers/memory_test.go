//go:build long && linux

package peers

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A memoryGroup is the path of a control group's list of processes. Its limit includes the page cache.
type memoryGroup string

// limitMemory creates a group that is removed after the servers that start later.
func (t *trial) limitMemory(name string, limit int) memoryGroup {
	own, err := os.ReadFile("/proc/self/cgroup")
	must(t, err)
	var parent, limitFile, swapFile string
	if m := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(own); m != nil {
		parent = "/sys/fs/cgroup/memory" + string(m[1])
		limitFile, swapFile = "memory.limit_in_bytes", "memory.swappiness"
	} else { // In version 2, a group that has processes cannot limit its children, so the new group is a sibling.
		_, path, _ := strings.Cut(string(own), "0::")
		parent = "/sys/fs/cgroup" + filepath.Dir(strings.TrimSpace(path))
		limitFile, swapFile = "memory.max", "memory.swap.max"
	}
	dir := filepath.Join(parent, "quern-figures-"+name) // an interrupted run may have left it
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatalf("a limit on memory needs the right to create a control group: %v", err)
	}
	t.Cleanup(func() { _ = os.Remove(dir) }) // an empty group is harmless
	must(t, os.WriteFile(filepath.Join(dir, limitFile), []byte(strconv.Itoa(limit)), 0))
	_ = os.WriteFile(filepath.Join(dir, swapFile), []byte("0"), 0) // a kernel without swap lacks the file
	return memoryGroup(filepath.Join(dir, "cgroup.procs"))
}

func (g memoryGroup) add(pid int) error { return os.WriteFile(string(g), []byte(strconv.Itoa(pid)), 0) }

// around returns a command that enters the group before it becomes cmd.
func (g memoryGroup) around(cmd *exec.Cmd) *exec.Cmd {
	return exec.Command("sh", append([]string{"-c", `echo $$ >"$0" && exec "$@"`, string(g)}, cmd.Args...)...)
}

// evict removes a directory's files from the page cache. A group is not charged for pages that are there already.
func (t *trial) evict(dir string) {
	var size int64
	must(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || !info.Mode().IsRegular() {
			return err
		}
		size += info.Size()
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
	}))
	t.Logf("%s has %d MiB", dir, size>>20)
}
