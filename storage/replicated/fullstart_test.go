package replicated

import (
	"errors"
	"testing"
	"testing/synctest"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage/internal/files"
)

// TestStartAfterBallastIsSpent fills the disk once more after the running replica has deleted its ballast.
func TestStartAfterBallastIsSpent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size, entries = 2 << 20, 20
		disk := faultfs.NewSmallDisk(size)
		o := dirOptions{dir: "/data", fs: disk, tailBytes: size / 64, cacheBytes: 1 << 20}
		if err := createDir(o, rigID, 7); err != nil {
			t.Fatal(err)
		}
		d, err := openDir(o)
		if err != nil {
			t.Fatal(err)
		}
		for i := range uint64(entries) {
			e := &raftpb.Entry{Index: new(i + 2), Term: new(uint64(1)), Data: make([]byte, 1000)}
			err = errors.Join(err, d.Save(nil, []*raftpb.Entry{e}, true))
		}
		disk.Fill()
		d.space.DropBallast()
		disk.Fill()
		if err := errors.Join(err, d.Close()); err != nil {
			t.Fatal(err)
		}

		d, err = openDir(o)
		if err != nil {
			t.Fatal(err)
		}
		if last := d.log.lastIndex(); last != entries+1 {
			t.Errorf("the log ends with entry %d, want %d", last, entries+1)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}

		disk.Fill()
		if _, err := openDir(o); !errors.Is(err, files.ErrFull) {
			t.Errorf("a start without any ballast returns %v, want ErrFull", err)
		}
	})
}
