package figures

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"
)

func TestWatch(t *testing.T) {
	const self, user, kernel = 10, 0x400100, 0x4208060
	stat := func(name string, parent, flags, own, children int) *fstest.MapFile {
		return &fstest.MapFile{Data: fmt.Appendf(nil, "0 (%s) S %d 0 0 0 -1 %d 0 0 0 0 0 %d %d 0 20", name, parent, flags, own, children)}
	}
	for name, c := range map[string]struct {
		changed fstest.MapFS
		want    string
	}{
		"own work":        {fstest.MapFS{"10/stat": stat("peers", 1, user, 100, 0)}, "<nil>"},
		"a grandchild":    {fstest.MapFS{"12/stat": stat("postgres", 11, user, 100, 0)}, "<nil>"},
		"a kernel thread": {fstest.MapFS{"3/stat": stat("kworker", 2, kernel, 100, 0)}, "<nil>"},
		"an idle daemon":  {fstest.MapFS{"1/stat": stat("init", 0, user, 504, 0)}, "<nil>"},
		"a new process":   {fstest.MapFS{"20/stat": stat("a) b", 1, user, 40, 0)}, "20% of the processors, limit 5%; the busiest was a) b (process 20)"},
		"a brief process": {fstest.MapFS{"1/stat": stat("init", 0, user, 500, 40)}, "init (process 1) or a child"},
		"another guest":   {fstest.MapFS{"stat": {Data: []byte("cpu 0 0 0 0 0 0 0 200 0 0")}}, "the hypervisor withheld 50%"},
	} {
		synctest.Test(t, func(t *testing.T) {
			proc := fstest.MapFS{
				"stat":    {Data: []byte("cpu 0 0 0 0 0 0 0 100 0 0")},
				"1/stat":  stat("init", 0, user, 500, 0),
				"10/stat": stat("peers", 1, user, 0, 0),
				"11/stat": stat("postgres", self, user, 0, 0),
			}
			verdict := watch(proc, self, 2)
			time.Sleep(time.Second)
			maps.Copy(proc, c.changed)
			if got := fmt.Sprint(verdict()); !strings.Contains(got, c.want) {
				t.Errorf("%s: got %s, want %s", name, got, c.want)
			}
		})
	}
	if watch(fstest.MapFS{}, self, 2)() == nil {
		t.Error("a machine without /proc counts as idle")
	}
}
