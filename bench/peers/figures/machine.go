package figures

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"time"
)

// clockTick is the unit of the times in /proc.
const clockTick = 10 * time.Millisecond

// These shares of the processors' time may go elsewhere during a turn. An idle machine still runs some daemons, and
// a hypervisor can take much time to serve the measured systems' own I/O.
const (
	othersShare = 0.05
	stolenShare = 0.4
)

var procFS = os.DirFS("/proc")

// Machine describes the processors and the versions of Linux and Go.
func Machine() string {
	model := runtime.GOARCH
	info, _ := fs.ReadFile(procFS, "cpuinfo") // only some processors have a name there
	if m := regexp.MustCompile(`model name\s*: (.*)`).FindSubmatch(info); m != nil {
		model = string(m[1])
	}
	release, _ := fs.ReadFile(procFS, "sys/kernel/osrelease") // the description can do without it
	kernel := regexp.MustCompile(`^[\d.]*`).Find(release)
	return fmt.Sprintf("%d cores (%s), Linux %s and %s", runtime.NumCPU(), model, kernel, runtime.Version())
}

// CPUOf returns a function that adds up the CPU time of some running processes.
func CPUOf(pids ...int) func() time.Duration {
	return func() (sum time.Duration) {
		for _, pid := range pids {
			p, _ := readProcess(procFS, pid) // if a server has died, its load fails
			sum += p.cpu
		}
		return sum
	}
}

// WatchMachine returns a function that fails if others have used the processors since this call. This process, its
// descendants and the kernel's threads, which do their I/O, are not others. In a container, it sees only the container's processes.
func WatchMachine() (verdict func() error) { return watch(procFS, os.Getpid(), runtime.NumCPU()) }

func watch(proc fs.FS, self, processors int) (verdict func() error) {
	began := time.Now()
	before, errBefore := readUsage(proc, self)
	return func() error {
		after, errAfter := readUsage(proc, self)
		if err := errors.Join(errBefore, errAfter); err != nil {
			return fmt.Errorf("cannot tell whether the machine is idle: %w", err)
		}
		capacity := time.Since(began).Seconds() * float64(processors)
		if share := (after.total - before.total).Seconds() / capacity; share > othersShare {
			return fmt.Errorf("other processes used %.0f%% of the processors, limit %.0f%%; the busiest was %s",
				100*share, 100*othersShare, after.busiestSince(before))
		}
		if share := (after.stolen - before.stolen).Seconds() / capacity; share > stolenShare {
			return fmt.Errorf("the hypervisor withheld %.0f%% of the processors, limit %.0f%%", 100*share, 100*stolenShare)
		}
		return nil
	}
}

// usage is the CPU time that has gone to others so far.
type usage struct {
	others map[int]process
	// total is the sum of the others. A parent inherits the time of a child that exits, so it includes
	// the processes that came and went between two readings.
	total  time.Duration
	stolen time.Duration
}

func readUsage(proc fs.FS, self int) (usage, error) {
	const stealField = 8 // see proc_stat(5)
	stat, err := fs.ReadFile(proc, "stat")
	if err != nil {
		return usage{}, err
	}
	entries, err := fs.ReadDir(proc, ".")
	if err != nil {
		return usage{}, err
	}
	all := make(map[int]process)
	for _, entry := range entries {
		pid := number(entry.Name())
		if p, ok := readProcess(proc, pid); ok {
			all[pid] = p
		}
	}
	u := usage{others: make(map[int]process), stolen: ticks(strings.Fields(string(stat))[stealField])}
	for pid, p := range all {
		ancestor := pid
		for ancestor != self && ancestor != 0 {
			ancestor = all[ancestor].parent
		}
		if ancestor != self && !p.kernel {
			u.others[pid] = p
			u.total += p.cpu
		}
	}
	return u, nil
}

func (u usage) busiestSince(before usage) (name string) {
	var most time.Duration
	for pid, p := range u.others {
		if used := p.cpu - before.others[pid].cpu; used > most {
			most = used
			name = fmt.Sprintf("%s (process %d) or a child of it", p.name, pid)
		}
	}
	return name
}

type process struct {
	name   string
	parent int
	kernel bool
	cpu    time.Duration // including the children that it has waited for
}

// readProcess returns false if there is no such process.
func readProcess(proc fs.FS, pid int) (process, bool) {
	// These are the fields of proc_pid_stat(5), counted from the one after the name, which may contain anything.
	const (
		parentField  = 1
		flagsField   = 6
		timeFields   = 11 // utime, stime, cutime and cstime
		kernelThread = 0x200000
	)
	content, err := fs.ReadFile(proc, fmt.Sprintf("%d/stat", pid))
	_, stat, named := strings.Cut(string(content), "(")
	if err != nil || !named {
		return process{}, false
	}
	end := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[end+1:])
	p := process{name: stat[:end], parent: number(fields[parentField]), kernel: number(fields[flagsField])&kernelThread != 0}
	for _, field := range fields[timeFields:][:4] {
		p.cpu += ticks(field)
	}
	return p, true
}

func ticks(field string) time.Duration { return time.Duration(number(field)) * clockTick }

// number returns 0 for a text that is not a number.
func number(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}
