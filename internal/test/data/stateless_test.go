package data_test

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

var (
	annotate = grains.Write[int, int]("Order", "Annotate")
	remarks  = grains.NewTable[int, int]("Order", "remarks")
)

// annotatedOrders is like orders. Its method Annotate adds an entry, and returns the number of entries.
func annotatedOrders(parts ...grains.Part[order]) *grains.Kind {
	return orders(append(parts, grains.OnWrite(annotate, func(_ *order, t *grains.Turn, key int) (int, error) {
		remarks.Put(t, key, 1)
		return remarks.Len(t), nil
	}))...).Keeps(remarks)
}

// storeOnlyEntries leaves grains in the store that have an entry and no state, as release 0.9.0 may.
func (r *rig) storeOnlyEntries(of *grains.Kind, keys ...string) {
	r.t.Helper()
	r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		for _, b := range c.Batches {
			for i := range b.Records {
				record := &b.Records[i]
				if bytes.HasPrefix(record.Value, []byte(kind.EntriesMark+"\x15\x00\x00\x00\x00")) {
					record.Value = []byte(kind.EntriesMark)
				}
				record.Value = bytes.ReplaceAll(record.Value, []byte(`"created":true`), []byte(`"created":false`))
			}
		}
		return c.Do()
	})
	r.Deploy(of)
	bubble.Pass(time.Minute)
	for _, key := range keys {
		if _, err := annotate.Call(r.t.Context(), r, key, 1); err != nil {
			r.t.Fatal(err)
		}
	}
	r.wantOrders("")
	r.Store.OnCommit(nil)
}

func (r *rig) wantOrders(want string) {
	r.t.Helper()
	got, err := keysOf(grains.All[order](r.t.Context(), r, "Order", grains.Range[string]{}))
	if got != want || err != nil {
		r.t.Fatalf("got the orders %.100q, %v; want %.100q", got, err, want)
	}
}

func TestStoredGrainsWithOnlyEntriesAppear(t *testing.T) {
	t.Parallel()
	var keys []string
	for i := range 600 { // more than a page
		keys = append(keys, fmt.Sprintf("%03d", i))
	}
	all := strings.Join(keys, " ")
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.storeOnlyEntries(annotatedOrders(), keys...)
		r.Deploy(annotatedOrders())
		bubble.Pass(time.Minute)
		r.wantOrders(all)
		if n, err := annotate.Call(t.Context(), r, "599", 2); n != 2 || err != nil {
			t.Errorf("the grain has %d entries, %v; want 2", n, err)
		}
	})
	bubble.Run(t, withShards(1), func(_ *testing.T, r *rig) {
		r.storeOnlyEntries(annotatedOrders(), "a", "b")
		r.Deploy(annotatedOrders(cities))
		bubble.Pass(time.Minute)
		r.wantIn("", "a b")
	})
}

func TestTheSearchForGrainsWithOnlyEntriesOutlastsAFailingStore(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(_ *testing.T, r *rig) {
		r.storeOnlyEntries(annotatedOrders(), "a")
		r.Stop()
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			for _, record := range c.Batches[0].Records {
				if bytes.HasPrefix(record.Value, []byte(kind.EntriesMark)) {
					return faultstore.Refuse(c)
				}
			}
			return c.Do()
		})
		r.Deploy(annotatedOrders())
		bubble.Pass(time.Minute)
		r.wantOrders("")
		r.Store.OnCommit(nil)
		bubble.Pass(time.Minute)
		r.wantOrders("a")
	})
}

func TestAShardSearchesForGrainsWithOnlyEntriesOnce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		var scans, proofs atomic.Int32
		r.Store.OnScan(func(s faultstore.Scan) error {
			if s.From[0] == 's' && bytes.Contains(s.From, []byte("Order")) {
				scans.Add(1)
			}
			return s.Do()
		})
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			for _, record := range c.Batches[0].Records {
				if bytes.Contains(record.Value, []byte(`"created":true`)) {
					proofs.Add(1)
				}
			}
			return c.Do()
		})
		for start := range 3 {
			r.Deploy(annotatedOrders())
			r.set("a", order{Cents: int64(start + 1)})
			bubble.Pass(time.Minute)
			scanned, proved := scans.Swap(0) > 0, proofs.Swap(0) > 0
			if scanned != (start == 0) || proved != (start == 0) {
				t.Errorf("start %d has scanned the states: %t; it has stored the proof: %t", start, scanned, proved)
			}
		}
	})
}

func TestAnImportedGrainWithOnlyEntriesExists(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Config.Paused = true
		r.Deploy(annotatedOrders())
		for key, entries := range map[string][]*quernv1.KeyEntry{"a": {{Key: "1", Value: []byte("1")}}, "empty": nil} {
			record := &quernv1.KeyRecord{Key: key, Collections: []*quernv1.KeyCollection{{Name: "remarks", KeyType: "int", Entries: entries}}}
			in := &quernv1.TransferServiceImportRequest{Key: key, Kind: "Order", Keys: []*quernv1.KeyRecord{record}}
			out := new(quernv1.TransferServiceImportResponse)
			err := r.Invoke(t.Context(), &handles.Operation{Method: invoke.ImportKeys, Key: key, Request: in, Reply: out})
			if err != nil || len(out.GetFailures()) > 0 {
				t.Fatal(err, out)
			}
		}
		r.wantOrders("a")
	})
}
