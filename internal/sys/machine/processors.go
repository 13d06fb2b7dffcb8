package machine

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// Processors returns how many processors this process can keep busy. Unlike GOMAXPROCS, it does not round up
// the quota of a control group.
func Processors() float64 {
	return min(float64(runtime.GOMAXPROCS(0)), quota(os.DirFS("/")))
}

// quota returns the smallest CPU quota of the process's control group and its ancestors, or infinity if it
// finds none.
func quota(root fs.FS) float64 {
	read := func(elements ...string) string {
		text, _ := fs.ReadFile(root, path.Join(elements...)) // a missing file sets no quota
		return string(text)
	}
	least := math.Inf(1)
	for line := range strings.Lines(read("proc/self/cgroup")) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 {
			continue
		}
		for group := path.Clean("/" + fields[2]); ; group = path.Dir(group) {
			if fields[1] == "" { // version 2
				least = min(least, share(read("sys/fs/cgroup", group, "cpu.max")))
			}
			if slices.Contains(strings.Split(fields[1], ","), "cpu") {
				dir := path.Join("sys/fs/cgroup/cpu", group)
				least = min(least, share(read(dir, "cpu.cfs_quota_us")+" "+read(dir, "cpu.cfs_period_us")))
			}
			if group == "/" {
				break
			}
		}
	}
	return least
}

// share divides a quota by the period that follows it. It returns infinity for any other text, such as "max 100000".
func share(text string) float64 {
	fields := strings.Fields(text)
	if len(fields) != 2 {
		return math.Inf(1)
	}
	allowed, _ := strconv.ParseFloat(fields[0], 64)
	period, _ := strconv.ParseFloat(fields[1], 64)
	if allowed <= 0 || period <= 0 {
		return math.Inf(1)
	}
	return allowed / period
}
