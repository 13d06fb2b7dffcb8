package node

import (
	"maps"
	"slices"
	"testing"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/cluster/routing"
)

// TestNodesAreListedOnce checks that each node is listed once, even while Consul also lists dead
// processes of the same node.
func TestNodesAreListedOnce(t *testing.T) {
	t.Parallel()
	members := []cluster.Member{
		{Name: "n1", Addr: "a:1"},
		{Name: "n1", Addr: "a:2"},
		{Name: "n2", Addr: "b:1"},
		{Name: "n2", Addr: "b:2", Passing: true},
	}
	if got, want := shardsByNode(members, []int{1, 2, 4, 8}), map[string]int{"n1": 3, "n2": 8}; !maps.Equal(got, want) {
		t.Errorf("the nodes have the shards %v, want %v", got, want)
	}
	want := []routing.Member{{Node: "n1", Addr: "a:2", State: "unreachable"}, {Node: "n2", Addr: "b:2", State: "ready"}}
	if got := (view{&controller.View{Members: members}}).Members(); !slices.Equal(got, want) {
		t.Errorf("the router is told of %v, want %v", got, want)
	}
}
