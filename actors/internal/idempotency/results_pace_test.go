package idempotency

import (
	"slices"
	"testing"
)

func TestPagesDoubleAsLookupsPayForThem(t *testing.T) {
	t.Parallel()
	var (
		p              ScanPace
		lookups, pages []int
	)
	for lookup := 1; lookup <= 230; lookup++ {
		p.LookedUp()
		if p.Due(1024) {
			lookups = append(lookups, lookup)
			pages = append(pages, p.Limit())
			p.Read(p.Limit())
		}
	}
	if want := []int{3, 6, 12, 24, 48, 96, 160, 224}; !slices.Equal(lookups, want) {
		t.Errorf("pages are read after the lookups %v, want %v", lookups, want)
	}
	if want := []int{48, 48, 96, 192, 384, 768, 1024, 1024}; !slices.Equal(pages, want) {
		t.Errorf("the pages have %v records, want %v", pages, want)
	}
}
