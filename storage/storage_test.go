package storage_test

import (
	"math"
	"testing"

	"github.com/quern-io/quern/storage"
)

func TestRaiseDecide(t *testing.T) {
	nobody, self, other := [16]byte{}, [16]byte{1}, [16]byte{2}
	tests := []struct {
		name             string
		from, to         uint64 // the epochs in the request, which always comes from this node
		epoch            uint64 // the shard's row before the request
		incarnation      [16]byte
		granted, changed bool
	}{
		{"first epoch", 0, 1, 0, nobody, true, true},
		{"epoch zero", 0, 0, 0, nobody, false, false},
		{"higher epoch", 0, 9, 5, other, true, true},
		{"higher epoch over our own", 0, 6, 5, self, true, true},
		{"same epoch", 0, 5, 5, other, false, false},
		{"retry without From", 0, 5, 5, self, false, false},
		{"lower epoch", 0, 4, 5, self, false, false},
		{"epochs are unsigned", 0, math.MaxUint64, 5, other, true, true},
		{"lower than an epoch with the top bit set", 0, 7, 1<<63 + 1, other, false, false},

		{"compare-and-set", 5, 6, 5, self, true, true},
		{"compare-and-set takes over", 5, 9, 5, other, true, true},
		{"row is behind From", 6, 7, 5, self, false, false},
		{"row is ahead of From", 4, 6, 5, self, false, false},
		{"row was never raised", 5, 6, 0, nobody, false, false},
		{"compare-and-set to the same epoch", 5, 5, 5, other, false, false},
		{"compare-and-set to a lower epoch", 5, 4, 5, self, false, false},

		{"retry", 5, 6, 6, self, true, false},
		{"retry does not compare From", 9, 6, 6, self, true, false},
		{"retry with From equal to Epoch", 6, 6, 6, self, true, false},
		{"another incarnation won the epoch", 5, 6, 6, other, false, false},
		{"retry after a later raise", 5, 6, 7, self, false, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			r := storage.Raise{From: tt.from, Epoch: tt.to, Incarnation: self}
			granted, changed := r.Decide(tt.epoch, tt.incarnation)
			if granted != tt.granted || changed != tt.changed {
				t.Errorf("Decide() = %t, %t, want %t, %t", granted, changed, tt.granted, tt.changed)
			}
		})
	}
}
