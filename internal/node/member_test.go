package node

import (
	"fmt"
	"slices"
	"testing"

	"github.com/quern-io/quern/cluster"
)

// TestNodesAreListedOnce, also while Consul lists their former processes.
func TestNodesAreListedOnce(t *testing.T) {
	t.Parallel()
	members := []cluster.Member{
		{Name: "n1"},
		{Name: "n1"},
		{Name: "n2"},
		{Name: "n2", Passing: true},
		{Name: "n3", Passing: true},
		{Name: "n3"},
		{Name: "n4", Passing: true},
		{Name: "n4", Passing: true},
		{Name: "n4", Passing: true},
	}
	var got []string
	for _, p := range byNode(members, []int{1, 2, 4, 8, 16, 32, 0, 64, 0}) {
		got = append(got, fmt.Sprint(p.Name, " ", p.Passing, p.owned))
	}
	if want := []string{"n1 false 3", "n2 true 8", "n3 true 16", "n4 true 64"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
