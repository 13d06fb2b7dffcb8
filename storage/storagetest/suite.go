package storagetest

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/quern-io/quern/storage"
)

// Shards is the number of shards of the stores that the suite opens.
const Shards = 8

// Target is a store under test.
type Target struct {
	// Name and Durable are the values that Info must return.
	Name    string
	Durable bool
	// Scattered is set if the shards are on several servers, so that any joint may be refused.
	Scattered bool
	// New prepares empty storage with Shards shards, and returns a function that opens a store on
	// that storage. The suite calls that function again only if the store is Durable, and only
	// after closing the previous store. Failures are reported to t.
	New func(t testing.TB) (open func(t testing.TB) storage.Store)
	// Seed seeds the random test.
	Seed uint64
	// Steps is the length of the random test. The default is 3000.
	Steps int
}

// Run runs the suite as parallel subtests.
func Run(t *testing.T, target Target) {
	t.Helper()
	type test struct {
		name string
		run  func(*fixture)
	}
	tests := []test{
		{"Info", testInfo},
		{"RaiseAbove", testRaiseAbove},
		{"RaiseCompareAndSet", testRaiseCompareAndSet},
		{"RaiseMany", testRaiseMany},
		{"RaiseUnknownShard", testRaiseUnknownShard},
		{"CommitAndRead", testCommitAndRead},
		{"CommitOrder", testCommitOrder},
		{"CommitKeepsNoReference", testCommitKeepsNoReference},
		{"CommitOpaqueBytes", testCommitOpaqueBytes},
		{"CommitFenced", testCommitFenced},
		{"CommitVerdictsAreIndependent", testVerdictsAreIndependent},
		{"JointIsNeverDivided", testJointIsNeverDivided},
		{"CommitEmpty", testCommitEmpty},
		{"CommitLarge", testCommitLarge},
		{"Time", testTime},
		{"ReadMissing", testReadMissing},
		{"ScanOrderAndBounds", testScanOrderAndBounds},
		{"ScanStops", testScanStops},
		{"ScanEndsAtEmptyKey", testScanEndsAtEmptyKey},
		{"ScanManyAgain", testScanManyAgain},
		{"ScanDuringCommit", testScanDuringCommit},
		{"Survey", testSurvey},
		{"ScanKeys", testScanKeys},
		{"Isolate", testIsolate},
		{"Keep", testKeep},
		{"Pin", testPin},
		{"Gather", testGather},
		{"Merge", testMerge},
		{"Peek", testPeek},
		{"Stamps", testStamps},
		{"ShardsAreApart", testShardsAreApart},
		{"Context", testContext},
		{"Concurrent", testConcurrent},
		{"ConcurrentRaise", testConcurrentRaise},
		{"Close", testClose},
		{"Reopen", testReopen},
		{"Random", testRandom},
	}
	if !target.Scattered {
		tests = append(tests,
			test{"JointIsAllOrNone", testJointIsAllOrNone},
			test{"JointsAreIndependent", testJointsAreIndependent},
			test{"JointDuringRaise", testJointDuringRaise})
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			test.run(newFixture(t, target))
		})
	}
}

// fixture is one open store with helpers that fail the test.
type fixture struct {
	testing.TB
	target Target
	ctx    context.Context
	open   func(t testing.TB) storage.Store
	store  storage.Store
}

func newFixture(t *testing.T, target Target) *fixture {
	t.Helper()
	f := &fixture{TB: t, target: target, ctx: t.Context(), open: target.New(t)}
	f.store = f.open(t)
	t.Cleanup(func() { f.close() })
	return f
}

func (f *fixture) close() {
	f.Helper()
	// The test's context is already canceled when its cleanups run.
	if err := f.store.Close(context.WithoutCancel(f.ctx)); err != nil {
		f.Errorf("close: %v", err)
	}
}

// reopen closes the store and opens it again.
func (f *fixture) reopen() {
	f.Helper()
	f.close()
	f.store = f.open(f)
}

var self = [16]byte{1, 2, 3}

// raise raises a shard's epoch, and fails the test if the store refuses.
func (f *fixture) raise(shard uint32, epoch uint64) {
	f.Helper()
	if r := f.tryRaise(storage.Raise{Shard: shard, Epoch: epoch, Incarnation: self}); !r.OK || r.Epoch != epoch {
		f.Fatalf("the raise of shard %d to epoch %d returned %+v, want OK with that epoch", shard, epoch, r)
	}
}

func (f *fixture) tryRaise(r storage.Raise) storage.Raised {
	f.Helper()
	raised, err := f.store.Raise(f.ctx, []storage.Raise{r})
	if err != nil || len(raised) != 1 {
		f.Fatalf("Raise(%+v) = %+v, %v; want one result", r, raised, err)
	}
	return raised[0]
}

// commit commits records to one shard, and fails the test unless the verdict is Done.
func (f *fixture) commit(shard uint32, epoch uint64, records ...storage.Record) {
	f.Helper()
	if v := f.tryCommit(storage.Batch{Shard: shard, Epoch: epoch, Records: records}); v.Status != storage.Done || v.Err != nil {
		f.Fatalf("Commit returned %+v, want Done", v)
	}
}

func (f *fixture) tryCommit(b storage.Batch) storage.Verdict {
	f.Helper()
	verdicts := f.store.Commit(f.ctx, []storage.Batch{b})
	if len(verdicts) != 1 {
		f.Fatalf("Commit returned %d verdicts for one batch, want 1", len(verdicts))
	}
	return verdicts[0]
}

func (f *fixture) wantVerdicts(got []storage.Verdict, want ...storage.Status) {
	f.Helper()
	if len(got) != len(want) {
		f.Fatalf("Commit returned %d verdicts, want %d", len(got), len(want))
	}
	for i := range got {
		if got[i].Status != want[i] || (got[i].Err == nil) != (want[i] == storage.Done) {
			f.Errorf("verdict %d is %+v, want status %d, with an error unless that status is Done", i, got[i], want[i])
		}
	}
}

// read returns the records that Read finds for keys.
func (f *fixture) read(shard uint32, keys ...string) map[string]string {
	f.Helper()
	asked := make([][]byte, len(keys))
	for i, key := range keys {
		asked[i] = []byte(key)
	}
	found := make(map[string]string)
	err := f.store.Read(f.ctx, shard, asked, func(i int, value []byte) {
		if _, twice := found[keys[i]]; twice {
			f.Errorf("Read reported key %q twice, want once", keys[i])
		}
		found[keys[i]] = string(value)
	})
	if err != nil {
		f.Fatalf("read: %v", err)
	}
	return found
}

// direction is Scan or ScanBackward.
type direction struct {
	name string
	scan func(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error
	// order is the result of comparing a key with the next key that the scan yields.
	order int
}

func (f *fixture) directions() []direction {
	return []direction{{"Scan", f.store.Scan, -1}, {"ScanBackward", f.store.ScanBackward, 1}}
}

// scan returns the records of a range. It checks their order and bounds, and that both directions
// yield the same records, so the shard must not change during the call.
func (f *fixture) scan(shard uint32, from, to string) map[string]string {
	f.Helper()
	both := f.directions()
	found := f.scanIn(both[0], shard, from, to)
	f.want("ScanBackward compared with Scan", f.scanIn(both[1], shard, from, to), found)
	return found
}

func (f *fixture) scanIn(d direction, shard uint32, from, to string) map[string]string {
	f.Helper()
	found := make(map[string]string)
	var last []byte
	err := d.scan(f.ctx, shard, []byte(from), []byte(to), func(key, value []byte) bool {
		if len(found) > 0 && bytes.Compare(last, key) != d.order {
			f.Errorf("%s yielded keys out of order: %q after %q", d.name, key, last)
			return false
		}
		if string(key) < from || (to != "" && string(key) >= to) {
			f.Errorf("%s of [%q, %q) yielded the key %q, which is outside that range", d.name, from, to, key)
		}
		last = bytes.Clone(key)
		found[string(key)] = string(value)
		return true
	})
	if err != nil {
		f.Fatalf("%s: %v", d.name, err)
	}
	return found
}

func (f *fixture) want(what string, got, want map[string]string) {
	f.Helper()
	if maps.Equal(got, want) {
		return
	}
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if value, ok := got[key]; !ok || value != want[key] {
			f.Errorf("%s: key %q is %q (found %v), want %q", what, key, value, ok, want[key])
		}
	}
	for _, key := range slices.Sorted(maps.Keys(got)) {
		if _, ok := want[key]; !ok {
			f.Errorf("%s: key %q has the value %q, want no record", what, key, got[key])
		}
	}
	f.FailNow()
}

func set(key, value string) storage.Record {
	return storage.Record{Key: []byte(key), Value: []byte(value)}
}

func del(key string) storage.Record {
	return storage.Record{Key: []byte(key), Delete: true, Value: []byte("ignored")}
}

func name(i int) string { return fmt.Sprintf("key:%04d", i) }
