package node_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
)

// TestEachFailedCallCountsOnce calls keys of all nodes through one node, from its own process and from clients.
func TestEachFailedCallCountsOnce(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		w.kinds = []*grains.Kind{chores()}
		all := w.openAll("", "", "")
		callers := []handles.Invoker{node.Embedded{Node: all[0].Node}}
		for _, unary := range []bool{false, true} {
			c, err := client.DialWith(w.Context(), all[0].GRPCAddr(), client.Options{Dial: w.Network.Host("10.0.0.9").Dial, Unary: unary})
			if err != nil {
				w.Fatal(err)
			}
			defer c.Close()
			callers = append(callers, c)
		}
		const keys = 10
		for i := range keys {
			for _, to := range callers {
				for _, how := range []string{"", "refuse", "fail"} {
					_, _ = choreDo.Call(w.Context(), to, fmt.Sprint("k", i), how)
				}
			}
		}
		if err := all[0].SetReadOnly(w.Context(), true); err != nil {
			w.Fatal(err)
		}
		for i := range keys {
			_, _ = choreDo.Call(w.Context(), callers[0], fmt.Sprint("k", i), "")
		}
		w.pass(30 * time.Second)
		activity, _ := all[1].Activity(w.Context(), nil)
		got := make(map[string]uint64)
		for _, point := range activity.GetPoints() {
			for reason, n := range point.GetFailed() {
				got[reason] += n
			}
		}
		if want := (map[string]uint64{"HANDLER_FAILED": 3 * keys, "READ_ONLY": keys}); !maps.Equal(got, want) {
			w.Errorf("got the failed calls %v, want %v", got, want)
		}
	})
}
