package actors_test

import (
	"bytes"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

// lookupsBeforeAScan is the number of lookups after which a grain's first page is read.
const lookupsBeforeAScan = 3

// restarted is a shard that has restarted after its counter "a" has stored some results. It counts the
// work of the store since then.
type restarted struct {
	*batcher

	sent                  int
	reads, scans, records atomic.Int64
}

func restartWith(t *testing.T, results int, change ...func(*actors.Config)) *restarted {
	t.Helper()
	store := smallStore()
	r := &restarted{batcher: &batcher{rig: newRig(t, store, append(change, actors.SweepSeldom)...)}}
	for r.sent < results {
		all := make([]*command, 100)
		for i := range all {
			r.sent++
			all[i] = commandOnce("a", strconv.Itoa(r.sent))
		}
		if err := r.run(handles.Session{}, all...); err != nil {
			t.Fatal(err)
		}
	}
	synctest.Wait()
	r.Crash(0)
	synctest.Wait()
	store.OnRead(func(read faultstore.Read) error {
		if !read.OfBlocks() {
			r.reads.Add(1)
		}
		return read.Do()
	})
	store.OnScan(func(scan faultstore.Scan) error {
		if bytes.HasPrefix(scan.From, actors.DedupKey("counter", "a", "")) {
			r.scans.Add(1)
			yield := scan.Yield
			scan.Yield = func(key, value []byte) bool {
				r.records.Add(1)
				return yield(key, value)
			}
		}
		return scan.Do()
	})
	return r
}

// write makes writes with new idempotency keys, and waits for the work that follows each.
func (r *restarted) write(t *testing.T, n int) {
	t.Helper()
	for range n {
		r.sent++
		r.wantOnce(t, r.sent, int64(r.sent))
		synctest.Wait()
	}
}

func TestAColdGrainCostsOneReadForEachCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := restartWith(t, 100)
		for call := int64(1); call < lookupsBeforeAScan; call++ {
			r.write(t, 1)
			if reads, scans := r.reads.Load(), r.scans.Load(); reads != call || scans != 0 {
				t.Errorf("%d calls have made %d reads and %d scans", call, reads, scans)
			}
		}
		r.stopInBubble(t)
	})
}

func TestAGrainWarmsUpInProportionToItsUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const results = 3000
		var uses atomic.Int64
		r := restartWith(t, results, func(c *actors.Config) {
			c.UseFeature = func(string) error {
				uses.Add(1)
				return nil
			}
		})
		for writes := int64(1); writes <= results/10; writes++ {
			r.write(t, 1)
			if records := r.records.Load(); records > 17*writes {
				t.Fatalf("%d writes have scanned %d records", writes, records)
			}
		}
		if scans := r.scans.Load(); scans > 10 {
			t.Errorf("the results were read in %d pages", scans)
		}
		before := r.reads.Load()
		r.write(t, 20)
		if reads := r.reads.Load() - before; reads > 1 {
			t.Errorf("a warm grain has looked up %d of 20 new keys", reads)
		}
		for id := 1; id <= r.sent; id++ { // the filter has the keys from before and during the scan
			if _, err := r.counter("a").Once(strconv.Itoa(id)).Add(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
		}
		r.write(t, 1)
		if uses.Load() != 0 {
			t.Error("a feature was recorded for a grain within the limits of earlier releases")
		}
		r.stopInBubble(t)
	})
}

func TestResultsAreCountedAtOnceWhileAMemberLacksTheFeature(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const results = 1500
		r := restartWith(t, results, func(c *actors.Config) { c.LacksFeature = func(string) bool { return true } })
		r.write(t, 1)
		if records := r.records.Load(); records < results {
			t.Errorf("the first write has counted %d of %d results", records, results)
		}
		r.stopInBubble(t)
	})
}

// TestAPacedScanFindsTheLimitWithinItsMargin restarts just below the limit of earlier releases.
func TestAPacedScanFindsTheLimitWithinItsMargin(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 1000
		var used atomic.Bool
		r := restartWith(t, limit, func(c *actors.Config) {
			c.Dedup = actors.DedupLimits{Loadable: limit, Page: limit / 10}
			c.UseFeature = func(string) error {
				used.Store(true)
				return nil
			}
		})
		used.Store(false)
		r.write(t, limit/8)
		if !used.Load() {
			t.Error("the grain has left the margin, but the feature has not been recorded")
		}
		r.stopInBubble(t)
	})
}
