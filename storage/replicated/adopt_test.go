package replicated

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/states"
)

// scannedDisk gives a disk the Scan method of a store.
type scannedDisk struct{ disk }

func (d scannedDisk) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return d.disk.Scan(ctx, states.Range{Shard: shard, From: from, To: to}, yield)
}

// This helper returns all records of a store or a disk, by shard and key.
func everything(t *testing.T, shards uint32, in interface {
	Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error
},
) map[string]string {
	t.Helper()
	all := map[string]string{}
	for shard := range shards {
		if err := in.Scan(t.Context(), shard, nil, nil, func(key, value []byte) bool {
			all[fmt.Sprint(shard, "/", string(key))] = string(value)
			return true
		}); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func memDir(fs vfs.FS) dirOptions {
	return dirOptions{dir: "/data", fs: fs, minFreeBytes: -1, cacheBytes: 1 << 20, log: logger()}
}

// checkDir opens a replica's directory and compares its contents with want.
func checkDir(t *testing.T, fs vfs.FS, id identity, want map[string]string) {
	t.Helper()
	for range 2 { // the first opening completes the interrupted change
		d, err := openDir(memDir(fs))
		if err != nil {
			t.Error(err)
			return
		}
		if got := everything(t, id.shards, scannedDisk{d}); d.id != id || !maps.Equal(got, want) {
			t.Errorf("member %+v has %d records, want %+v and %d", d.id, len(got), id, len(want))
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
	names, err := fs.List("/data")
	slices.Sort(names)
	if err != nil || strings.Join(names, " ") != "FORMAT LOCK log states" {
		t.Errorf("the directory has %s, %v", names, err)
	}
}

// TestRenewNeedsMajority checks that a replica's data is not deleted merely because another
// replica responds.
func TestRenewNeedsMajority(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := members{network: newNetwork()}
		for _, d := range newDisks(3, 4)[:2] {
			m.all = append(m.all, m.network.open(t, d, Options{Dir: t.TempDir(), Logger: logger(), Patience: time.Minute}))
		}
		if err := m.all[1].Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := m.all[0].Renew(t.Context(), 4, []uint64{2, 3}); !errors.Is(err, ErrNoMajority) || isClosed(m.all[0].Stopped()) {
			t.Errorf("with one of three left: %v; the replica reports %v", err, m.all[0].Failing())
		}
		m.all = append(m.all, m.network.open(t, newDisks(3, 4)[2], Options{Logger: logger()}))
		pass(time.Second)
		go func() {
			<-m.all[0].Stopped()
			m.network.cut(3, true)
		}()
		dial := m.all[0].options.Dial
		m.all[0].options.Dial = func(ctx context.Context, to uint64) (net.Conn, error) {
			pass(time.Millisecond) // lets the cut come first
			return dial(ctx, to)
		}
		if _, err := m.all[0].Renew(t.Context(), 4, []uint64{2, 3}); !errors.Is(err, errNeeded) {
			t.Errorf("with the third lost at the last moment: %v", err)
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
