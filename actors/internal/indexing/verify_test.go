package indexing

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/values/shape"
)

const checkedGrains = 2*pageKeys + 1

// withIndex returns a shard whose index the build "one" has computed.
func withIndex(t *testing.T) *fake {
	t.Helper()
	f := newFake(t, indexedTill(), checkedGrains)
	f.build = "one"
	f.wantCompared()
	return f
}

func (f *fake) deploy(build string) *fake {
	f = f.restart(indexedTill())
	f.build = build
	return f
}

// wantCompared runs the check to its end.
func (f *fake) wantCompared(want ...[]string) {
	f.t.Helper()
	f.runUntilIdle()
	if all := slices.Concat(want...); !slices.Equal(f.compared, all) {
		f.t.Fatalf("compared %d states from %v, want %d", len(f.compared), f.compared[:min(1, len(f.compared))], len(all))
	}
}

// checkOnePage makes the result of the first page durable.
func (f *fake) checkOnePage() *fake {
	f.load()
	f.commit() // the adopted proof
	f.commit()
	return f
}

func TestEachBuildChecksOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := withIndex(t)
		for _, step := range []struct {
			build  string
			states int
		}{{"one", 0}, {"one", 0}, {"two", checkedGrains}, {"two", 0}, {"one", checkedGrains}, {"", checkedGrains}, {"", checkedGrains}} {
			f = f.deploy(step.build)
			f.wantCompared(keys(0, step.states))
			f.wantVisits()
		}
	})
}

func TestOwnerWithoutProofsVoidsTheCheck(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		withIndex(t).deploy("an earlier release").deploy("one").wantCompared(keys(0, checkedGrains))
	})
}

func TestCheckResumes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := withIndex(t).deploy("two").checkOnePage().deploy("two")
		f.wantCompared(keys(pageKeys, checkedGrains))
		f = f.deploy("three").checkOnePage().deploy("four")
		f.wantCompared(keys(pageKeys, checkedGrains), keys(0, pageKeys))
	})
}

func TestRepeatedLossVisitsOnlyTheInterruptedPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := withIndex(t).deploy("two").checkOnePage().deploy("two")
		f.lostAgain = true
		f.wantCompared(keys(2*pageKeys, checkedGrains))
		f.wantVisits(keys(pageKeys, 2*pageKeys)...)

		f = f.deploy("two")
		f.lostAgain = true
		f.wantCompared()
		f.wantVisits()
	})
}

func TestSkippedStatesProveNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := withIndex(t).deploy("two")
		f.hangs = true
		f.runUntilIdle()
		f.deploy("two").wantCompared(keys(0, checkedGrains))
	})
}

func (k *till) Shape() shape.Kind {
	return shape.Kind{Values: []shape.Value{{Place: shape.State, Versions: map[uint32]shape.Type{uint32(k.version): nil}}}}
}

func TestMigrationProvesTheOldestVersion(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, &till{version: 2}, 1)
		want := func(when string, version uint32) {
			t.Helper()
			f.runUntilIdle()
			var stored proof.Stored[proof.Kind]
			err := f.Store.Read(t.Context(), 0, [][]byte{record.KindProofKey("Till")}, func(_ int, value []byte) {
				stored = proof.Decode[proof.Kind](value)
			})
			if err != nil || !stored.HoldsIn(f.Epoch()) || stored.Proof.Oldest[proof.Place(&shape.Value{Place: shape.State})] != version {
				t.Fatalf("after %s: got %+v, %v; want version %d", when, stored, err, version)
			}
		}
		migrate := func() { f.passes.Migrate(f.kind, func(bool) {}) }
		migrate()
		want("a migration", 2)
		f = f.restart(&till{version: 3})
		want("an upgrade", 2)
		f = f.restart(&till{version: 1})
		want("a rollback", 1)
		f = f.restart(f.kind).restart(&till{version: 2})
		want("an earlier release", 0)
		migrate()
		want("another migration", 2)
		f.passes.Importing(0)
		want("an import", 0)
		migrate()
		f.passes.Importing(0)
		want("an import during a migration", 0)
	})
}
