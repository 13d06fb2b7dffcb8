package txn_test

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/hidden"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestACallInJSONTakesNothingForZero(t *testing.T) {
	type change struct {
		Balance int
		Note    string
	}
	set := grains.Write[change, none]("Account", "Replace")
	kind := accounts(grains.OnWrite(set, func(a *account, _ *grains.Turn, to change) (none, error) {
		a.Balance = to.Balance
		return none{}, nil
	}))
	atHomeAndAway(t, func(r *rig, key string) {
		t := r.t
		commit := func(method, request string) error {
			txn := handles.NewTxn(r, ann)
			hidden.Of[handles.Txn]().Call(txn, &quernv1.TransactionCall{Kind: "Account", Key: key, Method: method, Json: request}, nil)
			return txn.Commit(t.Context())
		}
		if err := commit("Replace", `{"Balance":5,"Note":null}`); err != nil {
			t.Errorf("null for a string was refused: %v", err)
		}
		wantError(t, commit("Replace", `{"Balance":7,"Note":"","Trace":"x"}`), failure.InvalidField, `unknown field "Trace"`)
		wantError(t, commit("Add", `null`), failure.InvalidField, "null instead of a number")
		wantError(t, commit("Replace", `{"Balance":null}`), failure.InvalidField, `"Balance" in the JSON is null`)
		wantError(t, commit("Replace", `{"Balancx":7,"Note":""}`), failure.InvalidField, `unknown field "Balancx"`)
		wantError(t, commit("Replace", `{"Cents":7}`), failure.InvalidField, `unknown field "Cents"`)
		r.want(balance, map[string]int{key: 5})
	}, kind)
}
