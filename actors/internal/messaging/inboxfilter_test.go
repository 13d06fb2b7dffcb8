package messaging

import (
	"errors"
	"fmt"
	"testing"

	"github.com/quern-io/quern/actors/internal/host/hosttest"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// filterRig is an InboxFilter on a shard whose grains are carts.
type filterRig struct {
	InboxFilter

	shard *hosttest.Shard
	next  int
}

func newFilterRig(t *testing.T) *filterRig {
	t.Helper()
	r := &filterRig{shard: hosttest.New(t)}
	r.Init(r.shard)
	return r
}

func cartAt(key string) kind.Address { return kind.Address{Kind: "Cart", Key: key} }

// store commits a message for a grain.
func (r *filterRig) store(key string) {
	r.Storing(cartAt(key))
	r.shard.Commit(storage.Record{Key: record.AppendMailKey(nil, "Cart", key, r.shard.Next()), Value: []byte("message")})
}

// loadNew loads and commits new grains, and returns how many of them have had to scan their inboxes.
func (r *filterRig) loadNew(n int) (scans int) {
	for range n {
		r.next++
		grain := cartAt(fmt.Sprint("new", r.next))
		if !r.Excludes(grain) {
			scans++
		}
		r.FoundEmpty(grain)
		r.Committed()
		r.shard.Run()
	}
	return scans
}

func TestInboxFilterNeverExcludesAMessage(t *testing.T) {
	bubble.Run(t, newFilterRig, func(t *testing.T, r *filterRig) {
		r.store("before")
		for range 20 {
			r.FoundEmpty(cartAt("empty"))
		}
		r.shard.Run() // no scan may start, because a commit is in flight
		r.store("in flight")
		installs := make(chan struct{})
		r.shard.Store.OnScan(func(scan faultstore.Scan) error {
			defer func() { <-installs }()
			return scan.Do()
		})
		r.Committed()
		r.shard.Run()
		r.store("during")
		close(installs)
		r.shard.Run()
		r.store("after")
		for _, key := range []string{"before", "in flight", "during", "after"} {
			if r.Excludes(cartAt(key)) {
				t.Errorf("the message %q is excluded", key)
			}
		}
		if !r.Excludes(cartAt("empty")) || r.Excludes(kind.Address{Kind: "Other", Key: "empty"}) {
			t.Error("the filter must exclude an empty inbox, but only for the kind that it has scanned")
		}
	})
}

func TestInboxFilterNeedsAWholeScan(t *testing.T) {
	bubble.Run(t, newFilterRig, func(t *testing.T, r *filterRig) {
		const stored = 300
		for i := range stored {
			r.store(fmt.Sprint(i))
		}
		r.shard.Store.OnScan(func(faultstore.Scan) error { return errors.New("broken") })
		if scans := r.loadNew(10); scans != 10 {
			t.Errorf("after a failed scan, %d of 10 loads have scanned", scans)
		}
		r.shard.Store.OnScan(nil)
		for range 100 {
			r.loadNew(1)
			for i := range stored {
				if r.Excludes(cartAt(fmt.Sprint(i))) {
					t.Fatalf("the message %d is excluded", i)
				}
			}
		}
		if scans := r.loadNew(100); scans > 5 {
			t.Errorf("%d of 100 loads have scanned", scans)
		}
	})
}

func TestInboxFilterForgetsMessagesThatHaveGone(t *testing.T) {
	bubble.Run(t, newFilterRig, func(t *testing.T, r *filterRig) {
		r.loadNew(10)
		for i := range 50_000 {
			r.Storing(cartAt(fmt.Sprint(i)))
		}
		if scans := r.loadNew(100); scans == 0 || scans > 20 {
			t.Errorf("%d of 100 loads have scanned; want a few, until the full filter is replaced", scans)
		}
	})
}
