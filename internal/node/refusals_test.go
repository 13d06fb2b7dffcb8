package node_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/reach"
)

// TestFullCounterTakesNoCommit uses keys on all nodes, so that most calls are forwarded.
func TestFullCounterTakesNoCommit(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		all := w.openAll("", "", "")
		c, err := client.DialWith(w.Context(), all[0].GRPCAddr(), client.Options{Dial: w.Network.Host("10.0.0.9").Dial})
		if err != nil {
			w.Fatal(err)
		}
		defer c.Close()
		none := handles.AddOptions{Max: new(int64(0))}
		refuse := func() (records int) {
			for i := range 20 {
				key := fmt.Sprint("k", i)
				if _, err := c.Counter(key).AddBounded(w.Context(), 1, none); !errors.Is(err, failure.Limit) {
					w.Fatalf("the add has got %v", err)
				}
				txn := c.Txn(key)
				txn.CounterAddBounded(key, 1, none)
				if err := txn.Commit(w.Context()); !errors.Is(err, failure.Limit) {
					w.Fatalf("the transaction has got %v", err)
				}
			}
			w.pass(100 * time.Millisecond)
			for _, p := range all {
				records += reach.Path("quern_shard_commit_records_total").Count(p.Metrics())
			}
			return records
		}
		if opened, after := refuse(), refuse(); opened == 0 || after != opened {
			w.Errorf("%d records have opened the sessions, and the later refusals have written %d", opened, after-opened)
		}
	})
}
