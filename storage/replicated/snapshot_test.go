package replicated

import (
	"context"
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/payload"
)

// slowSnapshots is a file system that needs a second for each directory of a snapshot.
type slowSnapshots struct{ vfs.FS }

func (s slowSnapshots) MkdirAll(dir string, mode fs.FileMode) error {
	if strings.Contains(dir, embedded.SnapshotDir) {
		<-time.After(time.Second)
	}
	return s.FS.MkdirAll(dir, mode)
}

// TestSlowSnapshotHasTheTimeOfItsData checks both stores. A later time would promise the writes during the snapshot.
func TestSlowSnapshotHasTheTimeOfItsData(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := Options{Dir: "/replica", FS: slowSnapshots{vfs.NewMem()}, Logger: logger()}
		if err := Create(o, 7, Founding{Cluster: [16]byte{1}, Shards: 2, Founders: []uint64{7}}); err != nil {
			t.Fatal(err)
		}
		replica, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		defer replica.Close(t.Context())
		if err := replica.Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		single, err := embedded.Open(t.Context(), embedded.Options{Dir: "/single", FS: o.FS, Shards: 2})
		if err != nil {
			t.Fatal(err)
		}
		defer single.Close(t.Context())

		for _, take := range []func(context.Context) (*embedded.Snapshot, error){replica.Snapshot, single.Snapshot} {
			began := time.Now()
			n, err := take(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if took := time.Since(began); !n.Time.Equal(began) || took < time.Second {
				t.Errorf("%s took %v, and its time is %v after its start, want 0s", n.Dir, took, n.Time.Sub(began))
			}
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestTimeOfALaggingReplica(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		asked := time.Now().Add(-time.Minute)
		for lastCommit, want := range map[time.Duration]time.Duration{
			-time.Second: 0,
			time.Second:  time.Second,
			time.Hour:    time.Minute, // by a clock that is ahead
		} {
			d := &dirDisk{rows: []payload.Row{{}, {Time: asked.Add(lastCommit).UnixMilli()}, {}}}
			if got := d.appliedUntil(asked).Sub(asked); got != want {
				t.Errorf("with a commit %v after the request, the time is %v after it, want %v", lastCommit, got, want)
			}
		}
	})
}
