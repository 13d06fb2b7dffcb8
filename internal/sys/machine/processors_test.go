package machine

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestQuota(t *testing.T) {
	t.Parallel()
	none := math.Inf(1)
	for name, test := range map[string]struct {
		groups string
		files  map[string]string
		want   float64
	}{
		"no control groups": {"", nil, none},
		"version 2":         {"0::/a/b\n", map[string]string{"a/b/cpu.max": "25000 100000\n"}, 0.25},
		"its parent":        {"0::/a/b\n", map[string]string{"a/b/cpu.max": "max 100000\n", "a/cpu.max": "150000 100000\n"}, 1.5},
		"in a container":    {"0::/\n", map[string]string{"cpu.max": "50000 100000\n"}, 0.5},
		"version 1": {
			"4:memory:/m\n3:cpu,cpuacct:/a\n0::/\n",
			map[string]string{"cpu/a/cpu.cfs_quota_us": "10000\n", "cpu/a/cpu.cfs_period_us": "100000\n"},
			0.1,
		},
		"version 1, no quota": {
			"1:cpu:/\n", map[string]string{"cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"}, none,
		},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(test.groups)}}
		for file, text := range test.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := quota(root); got != test.want {
			t.Errorf("%s: the quota is %v, want %v", name, got, test.want)
		}
	}
}
