//go:build system

package replicated

import (
	"bytes"
	"io"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"
)

// TestInterruptedInstall fails each file operation of an installation, either alone or together with
// all later ones. The process then restarts, saves an entry, and loses power. Neither the entry nor
// the replica's earlier vote may be lost.
func TestInterruptedInstall(t *testing.T) {
	t.Parallel()
	_, image, then := filled(t, 2, 40)
	content, err := io.ReadAll(image)
	if err != nil || image.Close() != nil {
		t.Fatal(err)
	}
	const term, vote = uint64(50), uint64(3)
	interrupt := func(t *testing.T, n int32, lasting bool) (reached bool) {
		t.Helper()
		must := func(step string, err error) {
			t.Helper()
			if err != nil {
				t.Fatalf("operation %d: %s: %v", n, step, err)
			}
		}
		to := newcomer(t, then)
		must("vote", to.disk.Save(&raftpb.HardState{Term: new(term), Vote: new(vote)}, nil, true))
		got, err := to.disk.Receive(t.Context(), image.Meta(), bytes.NewReader(content))
		must("receive", err)

		var operations atomic.Int32
		to.fail.Store(new(func(string, string) error {
			if i := operations.Add(1); i == n || i > n && lasting {
				return syscall.ENOSPC
			}
			return nil
		}))
		_ = to.disk.Install(got) // not every failure is fatal
		reached = operations.Load() >= n
		_ = to.disk.Close()
		to.fail.Store(nil)

		disk, err := openDir(to.options())
		must("restart", err)
		last, _ := disk.LastIndex()
		entry := &raftpb.Entry{Type: raftpb.EntryNormal.Enum(), Index: new(last + 1), Term: new(term), Data: []byte("x")}
		must("save", disk.Save(nil, []*raftpb.Entry{entry}, true))
		synced := to.mem.CrashClone(vfs.CrashCloneCfg{})
		_ = disk.Close()
		to.mem = synced

		disk, err = openDir(to.options())
		must("start after the power failure", err)
		defer disk.Close()
		hard, _, _ := disk.InitialState()
		if now, _ := disk.LastIndex(); now != last+1 || hard.GetVote() != vote {
			t.Errorf("operation %d: the log ends at %d with vote %d, want %d and %d", n, now, hard.GetVote(), last+1, vote)
		}
		return reached
	}
	for name, lasting := range map[string]bool{"one failure": false, "killed": true} {
		t.Run(name, func(t *testing.T) {
			n := int32(1)
			for interrupt(t, n, lasting) {
				n++
			}
		})
	}
}
