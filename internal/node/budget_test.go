package node

import "testing"

func TestDefaultBudgetLeavesRoomForTheStore(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		store        string
		memory, want int64 // in MiB
	}{
		{StoreEmbedded, 0, 256},
		{StoreEmbedded, 32, 2},
		{StoreEmbedded, 256, 28},
		{StoreReplicated, 8192, 1616},
		{StoreMemory, 256, 64},
	} {
		if got := budgetDefault(row.store, uint64(row.memory<<20)); got != row.want<<20 {
			t.Errorf("%s with %d MiB: %d MiB, want %d", row.store, row.memory, got>>20, row.want)
		}
	}
}
