package replicated

import (
	"crypto/rand"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

func TestQuietReplicaDropsDeletedData(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, err := newDiskRig(1, rigID.member)
		if err != nil {
			t.Fatal(err)
		}
		defer r.disk.Close()
		key, text := []byte("large"), rand.Text()
		for _, record := range []storage.Record{{Key: key, Value: append(make([]byte, 2<<20), text...)}, {Key: key, Delete: true}} {
			e := &effects{rows: []shardRow{{0, payload.Row{Epoch: 1}}}}
			batch, _, _ := payload.CutBatch(payload.AppendBatch(nil, &storage.Batch{Epoch: 1, Records: []storage.Record{record}}))
			e.batches = append(e.batches, batch)
			index := r.disk.Applied() + 1
			entry := &raftpb.Entry{Index: &index, Term: &r.term, Type: raftpb.EntryNormal.Enum()}
			if err := errors.Join(r.disk.Save(nil, []*raftpb.Entry{entry}, true), r.disk.Apply(index, r.term, e)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		if found, err := faultfs.Find(r.mem, "/data", text); len(found) > 0 || err != nil {
			t.Errorf("the deleted value is in %v: %v", found, err)
		}
	})
}
