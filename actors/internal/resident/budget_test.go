package resident

import "testing"

func TestExcess(t *testing.T) {
	t.Parallel()
	// Eviction begins at 700 bytes, of which each of the two shards has a share of 350.
	for name, test := range map[string]struct {
		own, others, cached int64
		want                int64 // 0 stands for any number that is not positive
		urgent              bool
	}{
		"within the share of a full node":     {own: 350, others: 1000},
		"above the share of an empty node":    {own: 700},
		"no more than the node lacks":         {own: 600, others: 150, want: 50},
		"no more than exceeds the share":      {own: 360, others: 400, want: 10},
		"the reserve is used up":              {own: 801, want: 101, urgent: true},
		"entries take what they use":          {own: 600, cached: 160, want: 40},
		"entries take at most half of it all": {own: 360, cached: 800, want: 10},
	} {
		var b Budget
		b.Init(100, 800, 64)
		b.Serve(2)
		b.Use(test.own + test.others)
		b.ShareWithCache(test.cached)
		got, urgent := b.Excess(test.own)
		if max(got, 0) != test.want || urgent != test.urgent {
			t.Errorf("%s: got %d, %t; want %d, %t", name, got, urgent, test.want, test.urgent)
		}
	}
}

func TestEntriesMayAlwaysClaimHalf(t *testing.T) {
	t.Parallel()
	for grains, want := range map[int64]int64{0: 800, 100: 700, 400: 400, 5000: 400} {
		var b Budget
		b.Init(100, 800, 1)
		b.Use(grains)
		if got := b.ShareWithCache(0); got != want {
			t.Errorf("beside %d bytes of grains: got %d, want %d", grains, got, want)
		}
	}
}

func TestReservationsShrinkTheBudget(t *testing.T) {
	t.Parallel()
	var b Budget
	b.Init(100, 800, 1)
	release := b.Reserve(160)
	if excess, _ := b.Excess(600); b.Reserve(41) != nil || b.ShareWithCache(0) != 640 || excess > 0 {
		t.Error("a reservation must count toward a quarter of the limit, and shrink the room for entries")
	}
	b.Use(600)
	if excess, _ := b.Excess(600); excess != 40 {
		t.Errorf("beside the reservation, the excess is %d, want 40", excess)
	}
	release()
	if excess, _ := b.Excess(600); excess > 0 || b.Reserve(200) == nil {
		t.Error("the reservation has not been released")
	}
}
