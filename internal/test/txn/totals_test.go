package txn_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// indexedAccounts does not track its changes, so only totals need to know which of its grains are held.
func indexedAccounts() *grains.Kind {
	return accounts(grains.OnIndex(byBalance, func(a *account) []int { return []int{a.Balance} }))
}

func (r *rig) wantTotals(part grains.Index[account, int], want string) {
	r.t.Helper()
	if got, err := part.SumBy(r.t.Context(), r, "", ""); fmt.Sprint(got) != want || err != nil {
		r.t.Errorf("got the totals %v, %v; want %s", got, err, want)
	}
}

// While bob is held, the index has both his old and his new balance.
func TestTotalsOfAHeldGrain(t *testing.T) {
	for name, tt := range map[string]struct {
		funds      int
		all, above string
	}{
		"committed": {10, "[{7 1 7} {8 1 8}]", "[{7 1 7} {8 1 8}]"},
		"aborted":   {1, "[{1 1 1} {5 1 5}]", "[]"},
	} {
		t.Run(name, func(t *testing.T) {
			withHolds(t, func(t *testing.T, r *rig) {
				r.add(ann, tt.funds)
				r.add(bob, 5)
				bubble.Pass(time.Second)
				r.refuseShard(1, 1) // the hold is stored, and cannot end
				if err := r.transfer(ann, bob, 2).Commit(t.Context()); errors.Is(err, noFunds) != (tt.funds < 2) {
					t.Fatal(err)
				}
				r.wantTotals(byBalance, tt.all)
				r.wantTotals(byBalance.Where("", ">", 5), tt.above)

				r.deploy(indexedAccounts()) // the hold is still stored, and its grain is not loaded
				r.wantTotals(byBalance, tt.all)
				r.wantTotals(byBalance.Where("", ">", 5), tt.above)
			}, indexedAccounts())
		})
	}
}

func TestTotalsIncludeAcknowledgedTransactions(t *testing.T) {
	inEachWay(t, func(_ *testing.T, r *rig) {
		r.add(ann, 10)
		for i := 1; i < 4; i++ {
			r.commit(r.transfer(ann, bob, 1)) // the first one creates bob
			r.wantTotals(byBalance, fmt.Sprintf("[{%d 1 %[1]d} {%d 1 %[2]d}]", i, 10-i))
		}
	}, indexedAccounts())
}
