package indexing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// TestMarkerAndVisitsAlternate checks that neither gets ahead of the other's commit.
func TestMarkerAndVisitsAlternate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), pageKeys+2)
		f.resident["k0001"] = true
		f.load()
		f.wantVisits()
		f.commit() // the marker
		f.wantVisits(keys(0, pageKeys)...)
		if f.passes.Changed() {
			t.Fatal("the marker has advanced before the visits are durable")
		}
		f.commit() // the visits
		f.wantVisits()
		f.commit() // the marker
		f.wantVisits(keys(pageKeys, pageKeys+2)...)
		if f.built() {
			t.Fatal("the index is complete before the last visits are durable")
		}
		f.runUntilIdle()
		f.wantComplete()
		if !maps.Equal(f.resident, map[string]bool{"k0001": true}) {
			t.Errorf("%d grains are resident, want only the one that was resident before", len(f.resident))
		}
	})
}

func TestPassResumesInTheNextActivation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 2*pageKeys+1)
		f.load()
		for range 3 { // the marker, the first page, the marker
			f.commit()
		}
		f.wantVisits(keys(0, 2*pageKeys)...)
		f = f.restart(indexedTill())
		f.runUntilIdle()
		f.wantVisits(keys(pageKeys, 2*pageKeys+1)...)
		f.wantComplete()

		f = f.restart(indexedTill())
		f.runUntilIdle()
		f.wantVisits()
	})
}

func TestPassResumesAfterFailedReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 3)
		f.Store.OnRead(func(faultstore.Read) error { return faultstore.ErrInjected })
		f.Store.OnScan(func(scan faultstore.Scan) error {
			_ = scan.Do()
			return faultstore.ErrInjected // after some keys
		})
		f.runUntilIdle()
		if !f.passes.NeedsLoad() {
			t.Fatal("the markers count as read")
		}
		f.Store.OnRead(nil)
		f.retry()
		f.wantVisits()
		if len(f.FailedReads) != 1 || f.built() {
			t.Fatalf("got the failed reads %v and the marker %v", f.FailedReads, f.stored())
		}
		f.Store.OnScan(nil)
		f.retry()
		f.wantVisits(keys(0, 3)...)
		f.wantComplete()
	})
}

func TestPassResumesAfterARollback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 3)
		f.load()
		f.passes.Encode(new(commit.Buffer))
		f.passes.Rollback()
		f.runUntilIdle()
		if len(f.stored().GetIndexes()) > 0 {
			t.Fatal("the marker has asked for a commit without a pause")
		}
		f.wantVisits()

		// A visit that was rolled back is not its grain's fault.
		f.visit = func(string, *kind.Visit, *quernv1.GrainReply) error { return failure.New(failure.Overloaded, "full") }
		f.retry()
		f.wantVisits(keys(0, 3)...)
		if len(f.stored().GetIndexes()) != 2 || f.built() || f.node.Stuck() != "" {
			t.Fatalf("got the marker %v, want an incomplete index without a failure", f.stored())
		}
		f.visit = nil
		f.retry()
		f.wantVisits(keys(0, 3)...)
		f.wantComplete()
	})
}

func TestFailingGrainKeepsTheIndexIncomplete(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 4)
		broken := map[string]bool{"k0001": true, "k0002": true}
		f.visit = func(key string, _ *kind.Visit, _ *quernv1.GrainReply) error {
			if broken[key] {
				return failure.New(failure.HandlerFailed, "broken")
			}
			return nil
		}
		f.runUntilIdle()
		f.wantVisits(append(keys(0, 4), "k0001")...)
		for _, want := range []float64{1, 2, 4, 8, 16, 32, 60, 60} {
			if got := f.retry(); got.Seconds() != want {
				t.Fatalf("got a pause of %v, want %v s", got, want)
			}
			f.wantVisits("k0001")
		}
		for _, key := range []string{"k0001", "k0002"} {
			if !strings.Contains(f.node.Stuck(), "Till/"+key) || f.built() {
				t.Fatalf("while %s is broken: got %q and the marker %v", key, f.node.Stuck(), f.stored())
			}
			delete(broken, key)
			f.retry()
		}
		f.wantComplete()
		if text := f.node.Stuck(); text != "" {
			t.Errorf("still stuck: %s", text)
		}
	})
}

// TestMigrationRestartsAPage checks that a page that was read for an index does not count for a migration.
func TestMigrationRestartsAPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		k := indexedTill()
		k.version = 2
		f := newFake(t, k, 1)
		f.load()
		f.commit()
		var turns []string
		f.visit = func(_ string, command *kind.Visit, reply *quernv1.GrainReply) error {
			turns = append(turns, fmt.Sprintf("%t %q", command.State, command.Position))
			if command.Position == nil {
				reply.Reply = []byte("more")
			}
			return nil
		}
		f.passes.Migrate(k, func(bool) {})
		f.runUntilIdle()
		if want := []string{`true ""`, `false "more"`}; !slices.Equal(turns, want) {
			t.Errorf("got the turns %q, want %q", turns, want)
		}
		f.wantComplete()
	})
}

func TestMigrationIsAnsweredWhenTheActivationEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 1)
		var answers []bool
		f.passes.Migrate(f.kind, func(migrates bool) { answers = append(answers, migrates) })
		if len(answers) > 0 {
			t.Fatalf("got %v before the markers are known", answers)
		}
		f.passes.Reset()
		if !slices.Equal(answers, []bool{false}) {
			t.Errorf("got %v, want one refusal", answers)
		}
	})
}

func TestChangedFunctionRebuildsBeforeAQuery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 2)
		f.runUntilIdle()
		f = f.restart(indexedTill())
		f.changed = []string{"cents"}
		f.load()
		countPending := func(context.Context) (count int, _ error) {
			f.passes.RebuildPending(func(pending bool) {
				if pending {
					count++
				}
			})
			return count, nil
		}
		if err := f.node.AwaitRebuilds(t.Context(), f.kind, countPending); !errors.Is(err, failure.IndexNotReady) {
			t.Fatalf("before the commit: got %v, want INDEX_NOT_READY", err)
		}
		f.commit()
		if err := f.node.AwaitRebuilds(t.Context(), f.kind, countPending); err != nil || f.built() {
			t.Fatalf("after the commit: got %v and the marker %v", err, f.stored())
		}
		f.runUntilIdle()
		f.wantVisits(keys(0, 2)...)
		f.wantComplete()
	})
}

// TestAnotherProgramCausesAPass covers a standalone node whose store was opened by a release without indexes.
func TestAnotherProgramCausesAPass(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 1)
		start := func() {
			f.node.SetFoundEpochs([]uint64{f.Epoch() - 1})
			f.runUntilIdle()
		}
		start()
		f = f.restart(indexedTill())
		start()
		f.wantVisits()
		f = f.restart(indexedTill()).restart(indexedTill())
		start()
		f.wantVisits("k0000")
	})
}

// TestChangesFollowTheStoredOnes checks that an activation closes the span of its predecessor.
func TestChangesFollowTheStoredOnes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tracked := &till{indexes: []kind.Index{{Name: kind.Changes}}}
		f := newFake(t, tracked, 0)
		f.runUntilIdle()
		last := f.NextChange(0) + 1000
		f.Commit(storage.Record{Key: record.AppendChangeKey(nil, "Till", last, "a"), Value: []byte{}})
		f = f.restart(tracked)
		f.runUntilIdle()
		if next := f.NextChange(0); next <= last {
			t.Errorf("the change %d follows %d", next, last)
		}
		var closed record.Span
		key := record.SpanKey("Till", last)
		err := f.Store.Read(t.Context(), 0, [][]byte{key}, func(_ int, value []byte) { closed = record.ParseSpan(value) })
		if err != nil || closed.Last != last || closed.Closed == 0 {
			t.Errorf("got the span %+v, %v; want one that was closed at %d", closed, err, last)
		}
	})
}
