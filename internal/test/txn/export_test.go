package txn_test

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// exportOneByOne exports the accounts, and calls a function after each of them.
func (r *rig) exportOneByOne(between func()) (all []*quernv1.KeyRecord) {
	r.t.Helper()
	for after := ""; ; between() {
		page, err := r.ExportKeys(r.t.Context(), &quernv1.TransferServiceExportRequest{Kind: "Account", Limit: 1, Parts: true, After: after})
		if err != nil {
			r.t.Fatal(err)
		}
		all = append(all, page.GetKeys()...)
		after = page.GetNext()
		if after == "" {
			return all
		}
	}
}

func TestAnExportIsOneMoment(t *testing.T) {
	inEachWay(t, func(t *testing.T, r *rig) {
		keys := slices.Sorted(slices.Values([]string{ann, bob, cat}))
		for _, key := range keys {
			r.add(key, 10)
		}
		sum := 0
		for _, exported := range r.exportOneByOne(func() { r.commit(r.transfer(keys[2], keys[0], 1)) }) {
			var line struct{ State account }
			text, _ := keyfile.AppendKey(nil, "Account", exported)
			if err := json.Unmarshal(text, &line); err != nil {
				t.Fatal(err)
			}
			sum += line.State.Balance
		}
		if sum != 30 {
			t.Errorf("the balances add up to %d, want 30", sum)
		}
	})
}

// The store refuses to end the holds, so the first export finds the entries only in them.
func TestAnExportHasTheEntriesOfACommittedHold(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		write(r, book, bob, "food")
		write(r, book, bob, "rent")
		bubble.Pass(time.Second)
		r.refuseShard(1, 1)
		txn := handles.NewTxn(r, ann)
		for _, name := range []string{"bus", "food", "gas", "tax"} {
			book.In(txn, bob, name)
		}
		r.commit(txn)
		held := r.exportOneByOne(func() {})

		r.Store.OnCommit(nil)
		bubble.Pass(time.Minute)
		ended := r.exportOneByOne(func() {})
		if !slices.EqualFunc(held, ended, func(a, b *quernv1.KeyRecord) bool { return proto.Equal(a, b) }) || len(held) == 0 {
			t.Errorf("with the hold:\n%v\nafter it:\n%v", held, ended)
		}
	}, ledger())
}
