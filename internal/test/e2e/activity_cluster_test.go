//go:build system

package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/admin"
)

// TestActivityOfCluster checks that one node reports the activity of all nodes.
func TestActivityOfCluster(t *testing.T) {
	t.Parallel()
	nodes := openCluster(t, 3, quern.StoreMemory)
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	owners := map[string]bool{}
	for i := range 30 {
		key := fmt.Sprint("k", i)
		where, err := nodes[0].Where(ctx, key)
		if err != nil {
			t.Fatal(err)
		}
		owners[where.GetNode()] = true
		if _, err := nodes[0].Counter(key).Add(ctx, 1); err != nil {
			t.Fatal(err)
		}
	}
	c, err := client.DialWith(ctx, nodes[1].GRPCAddr(), client.Options{Unary: true})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	next := time.NewTicker(50 * time.Millisecond)
	defer next.Stop()
	for told := map[string]bool{}; len(told) < len(owners); <-next.C {
		for i := range 30 { // a key stays hot only for seconds
			if _, err := nodes[0].Counter(fmt.Sprint("k", i)).Add(ctx, 1); err != nil {
				t.Fatal(err)
			}
		}
		a, err := admin.Of(c).Activity(ctx)
		if err != nil {
			t.Fatal(err)
		}
		for _, k := range a.GetHot() {
			told[k.GetNode()] = true
		}
		if len(a.GetNodes()) != 3 || len(a.GetFindings()) > 0 {
			t.Errorf("%d nodes, findings %v", len(a.GetNodes()), a.GetFindings())
		}
	}
}
