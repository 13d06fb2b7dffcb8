package actors_test

import (
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// importKey runs an import request at the shard of its key.
func (r *rig) importKey(t *testing.T, q *quernv1.TransferServiceImportRequest) *quernv1.TransferServiceImportResponse {
	t.Helper()
	a := new(quernv1.TransferServiceImportResponse)
	if err := r.Invoke(t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: q.GetKey(), Request: q, Reply: a}); err != nil {
		t.Fatal(err)
	}
	return a
}

// TestEpochRisesForAnImport checks that an import raises the shard's epoch without disturbing
// concurrent callers.
func TestEpochRisesForAnImport(t *testing.T) {
	t.Parallel()
	r := newRig(t, newFaultStore())
	var done, acknowledged atomic.Int64
	var callers sync.WaitGroup
	for i := range 8 {
		callers.Go(func() {
			for done.Load() == 0 {
				if _, err := r.counter("{s}"+strconv.Itoa(i)).Add(t.Context(), 1); err != nil {
					t.Error(err)
					return
				}
				acknowledged.Add(1)
			}
		})
	}
	ahead := uint64(time.Now().Add(time.Hour).Unix())
	for range 3 { // the second and third imports find the epoch already raised
		for before := acknowledged.Load(); acknowledged.Load() < before+100 && !t.Failed(); {
			runtime.Gosched()
		}
		r.importKey(t, &quernv1.TransferServiceImportRequest{Key: "{s}", Kind: handles.KindCounter, Epoch: ahead, AtMs: time.Now().UnixMilli()})
	}
	done.Store(1)
	callers.Wait()
	sum := int64(0)
	for i := range 8 {
		v, err := r.counter("{s}" + strconv.Itoa(i)).Get(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		sum += v
	}
	if epoch := r.epoch("{s}"); sum != acknowledged.Load() || epoch <= ahead || epoch > ahead+2*24*3600 {
		t.Errorf("the sum is %d, %d were acknowledged; the epoch is %d, asked for was one above %d", sum, acknowledged.Load(), epoch, ahead)
	}
}

// TestExportedKeyIsOfOneMoment changes a key between every two reads that an export makes, and
// checks that the exported key is still consistent: the counter's value equals the number of
// results that the key has kept.
func TestExportedKeyIsOfOneMoment(t *testing.T) {
	t.Parallel()
	synctest.Test(t, exportWhileAdding)
}

func exportWhileAdding(t *testing.T) {
	t.Helper()
	store := newFaultStore()
	r := newRig(t, store)
	adds, inside := 0, false
	add := func() {
		adds++
		if _, err := r.counter("k").IdempotencyKey(strconv.Itoa(adds)).Add(t.Context(), 1); err != nil {
			t.Error(err)
		}
	}
	add()
	synctest.Wait() // the scans that follow an activation must not take the place of the export's
	var mu sync.Mutex
	store.set(func(s *faultStore) {
		s.scan = func(shard uint32) {
			mu.Lock()
			defer mu.Unlock()
			if shard != r.shardOf("k") || inside || adds >= 9 {
				return
			}
			inside = true // the add's own load also scans the store
			mu.Unlock()
			add()
			mu.Lock()
			inside = false
		}
	})
	page, err := r.ExportKeys(t.Context(), &quernv1.TransferServiceExportRequest{Kind: handles.KindCounter, Limit: 10})
	if err != nil || len(page.GetKeys()) != 1 {
		t.Fatal(page, err)
	}
	store.set(func(s *faultStore) { s.scan = nil })
	k := page.GetKeys()[0]
	value, _ := protowire.ConsumeVarint(k.GetState()[1:])
	if n := protowire.DecodeZigZag(value); n != int64(len(k.GetAnswers())) || n >= int64(adds) {
		t.Errorf("the value %d with %d answers, after %d adds", n, len(k.GetAnswers()), adds)
	}
}
