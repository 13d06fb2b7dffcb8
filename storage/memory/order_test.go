package memory

import (
	"strconv"
	"testing"

	"github.com/quern-io/quern/storage"
)

// TestLargeShardStaysOrdered checks that no scan has to sort a large shard, however many keys were
// written since the previous scan.
func TestLargeShardStaysOrdered(t *testing.T) {
	t.Parallel()
	sh := &shard{epoch: 1}
	for i := range 3 * maxUnordered {
		sh.commit(&storage.Batch{Epoch: 1, Records: []storage.Record{{Key: []byte(strconv.Itoa(i))}}})
		if ordered := sh.order != nil && sh.order.Len() == i+1; ordered != (i >= maxUnordered) {
			t.Fatalf("with %d records and no scan, ordered is %t", i+1, ordered)
		}
	}
}
