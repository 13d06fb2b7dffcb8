package replicated

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func TestScrubReadsWholeReplica(t *testing.T) {
	t.Parallel()
	for dir, suffix := range map[string]string{"/data/states/": ".sst", "/data/log/": ".log", "/data/": "FORMAT"} {
		bubble.Subtest(t, suffix, func(t *testing.T) {
			r, err := newDiskRig(1, rigID.member)
			if err != nil {
				t.Fatal(err)
			}
			defer r.disk.Close()
			bubble.Pass(0)
			names, err := r.mem.List(dir)
			if err := errors.Join(err, r.save(), r.disk.Verify(t.Context())); err != nil {
				t.Fatal(err)
			}
			path := dir + slices.Max(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, suffix) }))
			flip(t, r.mem, path, 100, 0)
			bubble.Pass(time.Minute)
			if len(r.disk.Damaged()) == 0 {
				t.Error("the scrub has reported nothing")
			}
			if err := r.disk.Verify(t.Context()); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), path) {
				t.Errorf("got %v, want damage in %s", err, path)
			}
		})
	}
}
