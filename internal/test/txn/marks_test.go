package txn_test

import (
	"bytes"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/storage"
)

// kill replaces the node by one whose shards have lost their owner.
func (r *rig) kill(kinds ...*grains.Kind) {
	r.t.Helper()
	r.Env.Runtime = func(cfg *actors.Config) { cfg.CountsCrashes = true }
	r.deploy(kinds...)
	for shard := range uint32(shards) {
		r.want(balance, map[string]int{keyIn(shard, 0): 0})
	}
	bubble.Pass(time.Second)
	r.Store.OnCommit(faultstore.Refuse)
	r.deploy(kinds...)
	bubble.Pass(time.Second)
}

func TestOnlyAResentTransactionIsMarked(t *testing.T) {
	for resent, want := range map[bool]string{false: "[0]", true: "[1]"} {
		withJoints(t, func(r *rig) {
			r.kill()
			r.want(balance, map[string]int{ann: 0, bob: 0, cat: 0})
			bubble.Pass(time.Second)
			var marked []int // before each joint
			count := func() (n int) {
				for shard := range uint32(shards) {
					n += r.marks(shard)
				}
				return n
			}
			r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				if c.Batches[0].Joint != 0 {
					marked = append(marked, count())
				}
				return c.Do()
			})
			txn := handles.NewTxn(r, ann)
			for _, key := range []string{ann, amy, bob, keyIn(1, 1), cat} {
				add.In(txn, key, 1)
			}
			if err := txn.Commit(callinfo.With(r.t.Context(), &callinfo.Info{Resent: resent})); err != nil {
				r.t.Fatal(err)
			}
			if fmt.Sprint(marked) != want || count() != 0 {
				r.t.Errorf("the joints have found %v marks, and %d are left", marked, count())
			}
			r.wantHolds(0)
		})
	}
}

// marks returns the number of crash marks that a shard has stored.
func (r *rig) marks(shard uint32) int {
	return bytes.Count(r.stored(shard, []byte{'u'}), []byte(`"marked":true`))
}

func TestARushDrainsAfterACrash(t *testing.T) {
	for name, amount := range map[string]func(int) int{
		"equal steps, which share their marks": func(int) int { return 1 },
		"different steps":                      func(i int) int { return i },
	} {
		t.Run(name, func(t *testing.T) {
			withJoints(t, func(r *rig) {
				n := tier.Size(300, 3000)
				r.kill()
				r.slowCommits()
				want, began := make(map[string]int), time.Now()
				var callers sync.WaitGroup
				for i := range n {
					home, keys := threeOf(20)(i)
					txn := handles.NewTxn(r, home)
					for _, key := range keys {
						add.In(txn, key, amount(i))
						want[key] += amount(i)
					}
					callers.Go(func() {
						if err := txn.Commit(callinfo.With(r.t.Context(), &callinfo.Info{Resent: true})); err != nil {
							r.t.Error(err)
						}
					})
				}
				callers.Wait()
				took, held := time.Since(began), r.metric("quern_shard_transactions_with_holds_total")
				r.t.Logf("%d transactions have taken %v, and %v have used holds", n, took, held)
				if held > float64(n/2) {
					r.t.Error("most transactions have used holds")
				}
				r.want(balance, want)
			})
		})
	}
}
