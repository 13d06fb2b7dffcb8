package timers

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSetAgreesWithASortedList(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	var set Deadlines[int64]
	var entries [50]Deadline[int64] // each has its index plus one as its time and as its value
	var want []int64
	for range 2000 {
		at := 1 + random.Int64N(int64(len(entries)))
		place, present := slices.BinarySearch(want, at)
		switch {
		case random.IntN(20) == 0:
			end, _ := slices.BinarySearch(want, at+1)
			if got := slices.Collect(set.Due(at)); !slices.Equal(got, want[:end]) {
				t.Fatalf("due at %d: %v, want %v", at, got, want[:end])
			}
			want = want[end:]
		case present:
			set.Remove(&entries[at-1])
			set.Remove(&entries[at-1])
			want = slices.Delete(want, place, place+1)
		default:
			set.Add(&entries[at-1], at, at)
			want = slices.Insert(want, place, at)
		}
		if next := append(slices.Clip(want), 0)[0]; set.Next() != next {
			t.Fatalf("the next time is %d, want %d", set.Next(), next)
		}
	}
}
