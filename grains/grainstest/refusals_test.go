package grainstest_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// holding returns a kind whose method Fill stores a state.
func holding[S any](name grains.Name, state S) *grains.Kind {
	return grains.New(name, grains.OnWrite(grains.Write[string, int](name, "Fill"), func(s *S, _ *grains.Turn, _ string) (int, error) {
		*s = state
		return 0, nil
	}))
}

func TestRenamedKindIsRefused(t *testing.T) {
	t.Parallel()
	const why = `the store has data of Vault, which the program lacks; if Safe is its new name, declare StoredAs("Vault"); otherwise declare Drops("kind Vault") on Safe`
	vault, other := holding("Vault", 5), holding("Other", 5)
	w := grainstest.New(t, vault, other)
	deploy(t, w, holding("Empty", 5), vault) // Other has no data
	if _, err := fillVault.Call(t.Context(), w, "k", ""); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, w, holding("Safe", 5), why)
	deploy(t, w, holding("Safe", 5).StoredAs("Vault"))
	wantRefused(t, w, holding("Safe", 5), why)

	deploy(t, w)        // the program quern
	deploy(t, w, other) // a node that serves only some kinds
	wantRefused(t, w, holding("Safe", 5), why)
	deploy(t, w, holding("Safe", 5).Drops("kind Vault"))
	deploy(t, w, holding("Safe", 5), holding("Later", 5))

	for _, place := range []string{"table", "feed", "Take.request", "Take.reply", "Work.task"} {
		wantRefused(t, filledVault(t, vaults(euroPurse{5}), place), holding("Safe", 5), why)
	}
}

// TestStoredAsMustNotHideData covers a kind that has run under its new name before it got StoredAs.
func TestStoredAsMustNotHideData(t *testing.T) {
	t.Parallel()
	const why = `the store has data of Vault, which StoredAs("Safe") would hide`
	safe, vault := holding("Safe", 5), holding("Vault", 5)
	renamed := holding("Vault", 5).StoredAs("Safe")
	w := grainstest.New(t, safe, vault)
	deploy(t, w, renamed) // Vault has no data
	deploy(t, w, safe, vault)
	if _, err := fillVault.Call(t.Context(), w, "k", ""); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, w, renamed, why)
	deploy(t, w, holding("Vault", 5).StoredAs("Safe").Drops("kind Vault"))
	deploy(t, w, renamed)
}

// TestDropsOfAKindEndsWithItsReturn checks that a kind whose removal was rolled back cannot be renamed unnoticed.
func TestDropsOfAKindEndsWithItsReturn(t *testing.T) {
	t.Parallel()
	vault, other, safe := holding("Vault", 5), holding("Other", 5), holding("Safe", 5)
	dropping := holding("Other", 5).Drops("kind Vault")
	w := filledVault(t, vault, "")
	deploy(t, w, vault, other)
	deploy(t, w, dropping)
	deploy(t, w, vault, other)
	if err := w.Deploy(other, safe); err == nil || !strings.Contains(err.Error(), `declare StoredAs("Vault")`) {
		t.Fatalf("got %v, want a refusal that names StoredAs", err)
	}
	deploy(t, w, dropping)
	deploy(t, w, other, safe)
}

func TestRemovedMethodIsRefused(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"Take.request", "Work.task"} {
		w := filledVault(t, vaults(euroPurse{5}), place)
		wantRefused(t, w, holding("Vault", euroPurse{}), `keep it until they are gone, or declare Drops("`+place+`")`)
		deploy(t, w, holding("Vault", euroPurse{}).Drops(place))
		deploy(t, w, vaults(euroPurse{5}))
	}
}

// keeping returns a kind whose method Fill stores the values of the variants.
func keeping(tables ...variant) *grains.Kind {
	k := grains.New("Vault", grains.OnWrite(fillVault, func(_ *int, t *grains.Turn, _ string) (int, error) {
		for _, table := range tables {
			table.put(t)
		}
		return 0, nil
	}))
	for _, table := range tables {
		k.Keeps(table.table).Drops(table.drops...)
	}
	return k
}

// TestChangedTables checks the words of the refusals, and that harmless changes pass.
func TestChangedTables(t *testing.T) {
	t.Parallel()
	debts, serials := debtVariants("Vault"), serialVariants("Vault")
	levels, addresses := levelVariants("Vault"), addressVariants("Vault")
	orders := orderVariants("Vault")
	for _, tt := range []struct {
		from, to variant
		why      string
	}{
		{debts[0], debts[1], "debts is stored with the keys (Debtor string, Creditor string), but now has the keys (Creditor string, Debtor string)"},
		{debts[0], debts[2], ""},
		{debts[0], debts[3], "rename one field per release"},
		{serials[0], serials[1], ""},
		{serials[1], serials[0], "serials is stored with the keys (int64), but now has the keys (int32)"},
		{levels[0], levels[1], "levels.Level is stored as int64, but would be read as custom text"},
		{levels[1], levels[0], "levels.Level is stored as custom text, but would be read as int64"},
		{levels[1], levels[2], ""},
		{levels[1], levels[3], `Vault: levels of the grain "k" cannot be read: member "Level": unknown level high`},
		{levels[1], levels[4], `"high" is read as the zero value`},
		{addresses[1], addresses[2], "addresses.value.City is gone"},
		{addresses[3], addresses[4], "addresses.Address.City is gone"},
		{addresses[5], addresses[6], `the member "high" is ignored`},
		{orders[0], orders[1], ""},
		{orders[0], orders[2], "orders.status#1.PAID is stored as 1, but would be read as CANCELED"},
		{orders[0], orders[3], `if you renamed it, declare Drops("orders.status#1.PAID")`},
	} {
		w := filledVault(t, keeping(tt.from), "")
		err := w.Deploy(keeping(tt.to))
		if (err == nil) != (tt.why == "") || (err != nil && !strings.Contains(err.Error(), tt.why)) {
			t.Errorf("from %s to %s: got %v\nwant %s", tt.from.name, tt.to.name, err, tt.why)
		}
	}
}

func TestRemovedFieldStaysAway(t *testing.T) {
	t.Parallel()
	type rewritten verified
	const why = "state.Verified was removed earlier, and its old values would come back"
	first := holding("Vault", verified{"a", true})
	second := holding("Vault", unverified{}).Drops("state.Verified")
	w := filledVault(t, first, "")
	deploy(t, w, second)
	deploy(t, w, first) // a node that restarts during the rollout
	wantRefused(t, w, holding("Vault", rewritten{}), why)
	wantRefused(t, w, holding("Vault", rewritten{}), "if you are undoing the removal, and those values are still right, accept the change once")
	deploy(t, w, holding("Vault", unverified{}))
	wantRefused(t, w, holding("Vault", verifiedAdult{}), why)

	w = filledVault(t, vaults(euroPurse{5}), "table")
	deploy(t, w, holding("Vault", euroPurse{}).Drops("table"))
	wantRefused(t, w, vaults(centPurse{}).Drops("table.Euros"), "table was removed earlier")
}

// TestRollbackAcrossAConflict covers a change that has passed only because nothing was stored.
func TestRollbackAcrossAConflict(t *testing.T) {
	t.Parallel()
	first, second := holding("Vault", euroPurse{5}), holding("Vault", centPurse{500})
	w := grainstest.New(t, first)
	deploy(t, w, second)
	deploy(t, w, first)
	if _, err := fillVault.Call(t.Context(), w, "k", ""); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, w, second, "state.Euros is gone")
}

func TestRefusalNamesTheField(t *testing.T) {
	t.Parallel()
	type (
		contact struct{ Street, Phone string }
		street  struct{ Street string }
	)
	w := filledVault(t, holding("Vault", struct{ Billing, Shipping contact }{Billing: contact{"a", "b"}}), "")
	type split struct {
		Billing  contact
		Shipping street
	}
	wantRefused(t, w, holding("Vault", split{}), "state.Shipping.Phone is gone")
	wantRefused(t, w, holding("Vault", split{}).Drops("state.Billing.Phone"), "state.Shipping.Phone is gone")
	deploy(t, w, holding("Vault", split{}).Drops("state.Shipping.Phone"))
}

// typeChecker returns a function that runs CheckTypes on a file, and expects a complaint, or none.
func typeChecker(t *testing.T, file string) func(mode string, k *grains.Kind, want string) {
	t.Helper()
	return func(mode string, k *grains.Kind, want string) {
		t.Helper()
		t.Setenv("QUERN_TYPES", mode)
		c := &complaints{TB: t}
		grainstest.CheckTypes(c, file, k)
		if !strings.Contains(c.text, want) || (want == "") != (c.text == "") {
			t.Errorf("got %q, want %q", c.text, want)
		}
	}
}

func TestCheckTypesKnowsTheHistory(t *testing.T) {
	check := typeChecker(t, filepath.Join(t.TempDir(), "types.json"))
	check("record", holding("Vault", unverified{}), "")
	check("record", holding("Vault", verified{}), "")
	check("", holding("Vault", unverified{}), "") // a rollback
	check("", holding("Vault", unverified{}).Drops("state.Verified"), "QUERN_TYPES=record")
	check("record", holding("Vault", unverified{}).Drops("state.Verified"), "")
	check("", holding("Vault", unverified{}), "")
	check("record", holding("Vault", verified{}), "would come back")
	check("record", holding("Safe", unverified{}), `StoredAs("Vault")`)
	check("accept", holding("Safe", unverified{}), "")
	check("", holding("Safe", unverified{}), "")
}

// TestCheckTypesOnAnEarlierFile uses a file without details, as release 0.4.0 wrote it and an editor saved it.
func TestCheckTypesOnAnEarlierFile(t *testing.T) {
	const text = "\uFEFF" + `[{"kind": "Gone", "values": []}, {"kind": "Vault", "values": [
		{"place": "state", "versions": {"1": {"$": "int64"}}},
		{"place": "reply", "name": "Fill", "versions": {"1": {"$": "int64"}}},
		{"place": "request", "name": "Fill", "versions": {"1": {"$": "string"}}},
		{"place": "collection", "name": "debts", "key": "string,string", "versions": {"1": {"$": "int64"}}}]}]`
	file := filepath.Join(t.TempDir(), "types.json")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	check, debts := typeChecker(t, file), debtVariants("Vault")
	check("", keeping(debts[0]), "")
	check("record", keeping(debts[0]), "")
	check("", keeping(debts[1]), "now has the keys (Creditor string, Debtor string)")
}
