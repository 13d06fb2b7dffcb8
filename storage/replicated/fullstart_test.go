package replicated

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage/internal/files"
)

// TestFullDiskKeepsNoSpareFile trims the log on a full disk, where a file that waits to be reused could keep the
// replica below the free space that it needs to take deletions.
func TestFullDiskKeepsNoSpareFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size, tail, entries = 4 << 20, 32 << 10, 200
		disk := faultfs.NewSmallDisk(size)
		o := dirOptions{dir: "/data", fs: disk, tailBytes: tail, cacheBytes: 1 << 20}
		if err := createDir(o, rigID, 7); err != nil {
			t.Fatal(err)
		}
		d, err := openDir(o)
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		for index := uint64(2); index < entries; index++ {
			e := &raftpb.Entry{Index: new(index), Term: new(uint64(1)), Data: make([]byte, 1000)}
			err = errors.Join(err, d.Save(nil, []*raftpb.Entry{e}, true), d.Apply(index, 1, &effects{}))
			d.Release(index)
		}
		if err != nil {
			t.Fatal(err)
		}
		disk.Leave(int64(d.space.Reserve() / 2))
		time.Sleep(time.Second)
		if _, err := d.checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()

		names, err := disk.List("/data/log")
		names = slices.DeleteFunc(names, func(name string) bool { return name == "END" || name == "ANCHOR" })
		if err != nil || len(names) != 1 {
			t.Errorf("the log has the files %v, %v; want only the current one", names, err)
		}
	})
}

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
