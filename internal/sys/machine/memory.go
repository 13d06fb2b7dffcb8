package machine

import (
	"cmp"
	"errors"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// HeapShare limits the Go heap to the fraction 1/HeapShare of the memory that this process may
// use. The remaining memory is for stacks, kernel buffers and the page cache.
const HeapShare = 2

// Memory is the amount of memory that this process may use.
type Memory struct {
	Bytes uint64 // 0 if unknown
	// From names the limit that applies: "machine", "control group", "address space" or
	// "heap limit". The heap limit is set by GOMEMLIMIT or debug.SetMemoryLimit.
	From string
	// Err is the reason why the control group's limit is unknown. If Err is not nil, the process
	// may be killed before it has used the amount in the field Bytes.
	Err error
}

// FindMemory returns the smallest of these limits: the machine's memory, the limits of this
// process's control group and its ancestors, and HeapShare times the limit of the Go heap.
func FindMemory() Memory {
	total, _ := memlimit.FromSystem() // 0 on error
	group, err := memlimit.FromCgroup()
	for _, none := range []error{memlimit.ErrNoLimit, memlimit.ErrNoCgroup, memlimit.ErrCgroupsNotSupported} {
		if errors.Is(err, none) {
			err = nil
		}
	}
	m := Memory{Bytes: total, From: "machine", Err: err}
	if group != 0 && group < cmp.Or(total, math.MaxUint64) {
		m.Bytes, m.From = group, "control group"
	}
	if high := throttlingLimit(); high < cmp.Or(m.Bytes, math.MaxUint64) {
		m.Bytes, m.From = high, "control group"
	}
	if m.Bytes > math.MaxInt { // only on 32-bit platforms
		m.Bytes, m.From = math.MaxInt, "address space"
	}
	if heap := uint64(debug.SetMemoryLimit(-1)); heap < cmp.Or(m.Bytes, math.MaxInt64)/HeapShare {
		m.Bytes, m.From = heap*HeapShare, "heap limit"
	}
	return m
}

// throttlingLimit returns the lowest memory.high of this process's control group and its ancestors, or math.MaxUint64.
// The kernel nearly stops a process above that limit, which package memlimit does not read.
func throttlingLimit() uint64 {
	lowest := uint64(math.MaxUint64)
	for _, dir := range groupDirectories() {
		text, _ := os.ReadFile(path.Join(dir, "memory.high")) // the root has no such file
		if limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil && limit > 0 {
			lowest = min(lowest, limit)
		}
	}
	return lowest
}

// groupDirectories returns the directories of this process's control group of version 2, and of its visible ancestors.
// It ignores errors, because package memlimit reads the same files and reports them.
func groupDirectories() (dirs []string) {
	groups, _ := os.ReadFile("/proc/self/cgroup")
	_, group, found := strings.Cut("\n"+string(groups), "\n0::")
	if !found {
		return nil
	}
	group, _, _ = strings.Cut(group, "\n")

	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	for line := range strings.Lines(string(mounts)) {
		const rootField, mountPointField = 3, 4 // see proc_pid_mountinfo(5)
		fields := strings.Fields(line)
		if len(fields) <= mountPointField || !strings.Contains(line, " - cgroup2 ") {
			continue
		}
		below, inside := strings.CutPrefix(group+"/", strings.TrimSuffix(fields[rootField], "/")+"/")
		if !inside {
			continue
		}
		dir := fields[mountPointField]
		for name := range strings.SplitSeq(below, "/") { // the last name is empty
			dirs = append(dirs, dir)
			dir = path.Join(dir, name)
		}
	}
	return dirs
}
