package states

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage/internal/throttle"
)

// gatedFS blocks compactions until its channel is closed.
type gatedFS struct {
	vfs.FS

	open chan struct{}
}

func (fs gatedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if c == compactionWrites {
		<-fs.open
	}
	return fs.FS.Create(name, c)
}

func TestPaceFollowsTheCompactions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		fs := gatedFS{vfs.NewMem(), make(chan struct{})}
		s := newTestStore(t, fs, "/states")
		for i := 0; s.backlog.sublevels.Load() < l0MaxSublevels-1; i++ {
			before := s.Pace()
			s.write(0, 10, 1, 100)
			s.save()
			if now := s.Pace(); now < before || now > max(2*before, throttle.Pace(firstPace)) || (i < 5 && now > 0) {
				t.Errorf("checkpoint %d has changed the pace from %d to %d", i, before, now)
			}
		}
		if s.Pace() < throttle.Pace(time.Second) {
			t.Errorf("the pace is %d just before writes stop", s.Pace())
		}
		close(fs.open)
		synctest.Wait()
		if s.Pace() != 0 || s.Backlog() != 0 {
			t.Errorf("after the compactions, the pace is %d and the backlog %d", s.Pace(), s.Backlog())
		}
	})
}

func TestConcurrentCompactions(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		processors int
		tail, disk int64
		want       int32
	}{
		{1, maxTail, 1 << 40, 1},
		{2, maxTail, 1 << 40, 2},
		{8, maxTail, 1 << 40, 5},
		{64, maxTail, 1 << 40, maxCompactions},
		{64, tailFor(128 << 20), 1 << 40, 1},
		{64, maxTail, 100 << 20, 1},
	} {
		o := Options{FS: faultfs.NewSmallDisk(test.disk), TailBytes: test.tail}
		if got := o.compactionsFor(test.processors); got != test.want {
			t.Errorf("%+v: got %d", test, got)
		}
	}
}
