package indexing

import (
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

func TestUpgradeVisitsOnlyHeldGrains(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, indexedTill(), 3)
		f.runUntilIdle()
		earlier := f.stored() // as an earlier release has left it
		earlier.Indexes = earlier.GetIndexes()[:1]
		marker, err := proto.Marshal(earlier)
		if err != nil {
			t.Fatal(err)
		}
		held := record.StateHeader{Hold: []byte{8, 1}}
		f.Commit(storage.Record{Key: record.MarkerKey("Till"), Value: marker},
			storage.Record{Key: record.AppendStateKey(nil, "Till", "k0001"), Value: append(held.Append(nil), 8, 1)})

		f = f.restart(indexedTill())
		f.load()
		f.commit()
		indexes := f.stored().GetIndexes()
		if len(indexes) != 2 || indexes[0].GetBuilt() == 0 || indexes[1].GetBuilt() != 0 {
			t.Fatalf("got %v, want a complete index and an incomplete one of the held grains", indexes)
		}
		f.runUntilIdle()
		f.wantVisits("k0001")
		f.wantComplete()
	})
}
