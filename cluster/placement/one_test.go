package placement_test

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern/cluster/placement"
)

func TestNextOnOne(t *testing.T) {
	t.Parallel()
	type members = []placement.Member
	a, b, c := placement.Member{Name: "a"}, placement.Member{Name: "b"}, placement.Member{Name: "c"}
	cordoned, draining := placement.Member{Name: "b", Cordoned: true}, placement.Member{Name: "b", Draining: true}
	both := placement.Member{Name: "b", Cordoned: true, Draining: true}
	spread := placement.New(8).Next(members{b, c})
	onC := spread.NextOnOne(members{b, c}, "c")
	for name, test := range map[string]struct {
		from    *placement.Record
		members members
		chosen  string
		want    string // the shards of a, b and c
	}{
		"the first record":        {placement.New(8), members{a, b, c}, "b", "0 8 0"},
		"from an even one":        {spread, members{a, b, c}, "a", "8 0 0"},
		"no choice":               {onC, members{a, b, c}, "", "0 0 8"},
		"the choice is missing":   {onC, members{a, c}, "b", "0 0 8"},
		"the choice is draining":  {spread, members{a, draining, c}, "b", "0 0 8"},
		"the choice is cordoned":  {spread, members{a, cordoned, c}, "b", "0 4 4"},
		"another one is cordoned": {spread, members{a, cordoned, c}, "a", "4 4 0"},
		"a cordoned one drains":   {spread, members{a, both, c}, "a", "8 0 0"},
		"the owner is missing":    {onC, members{b, a}, "c", "8 0 0"},
		"nobody is active":        {spread, members{draining}, "b", "0 4 0"},
	} {
		next := test.from.NextOnOne(test.members, test.chosen)
		if got := fmt.Sprint(len(next.Of("a")), len(next.Of("b")), len(next.Of("c"))); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
		if next.NextOnOne(test.members, test.chosen) != next {
			t.Errorf("%s: the record changes again", name)
		}
	}
}
