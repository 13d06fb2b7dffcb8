package wallet

import (
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

func TestPay(t *testing.T) {
	ctx := t.Context()
	w := grainstest.New(t, NewAccountKind())
	alice := AccountAt(w, "alice")
	if _, err := alice.Deposit(ctx, 100); err != nil {
		t.Fatal(err)
	}
	if err := alice.Pay(ctx, Payment{To: "bob", Cents: 30}); err != nil {
		t.Fatal(err)
	}
	w.Crash()  // the power fails
	w.Settle() // the message arrives

	if n, err := AccountAt(w, "bob").Balance(ctx); n != 30 || err != nil {
		t.Errorf("bob has %d cents, %v", n, err)
	}
	if n, err := AccountIndexes.ByCents.Count(ctx, w); n != 2 || err != nil {
		t.Errorf("there are %d accounts, %v", n, err)
	}
}
