package declared

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

const declined = failure.Refusal("DECLINED")

func quiet() error { return nil }

func upTo100(cents int64) error {
	if cents > 100 {
		return declined
	}
	return nil
}

func open(t *testing.T) *grainstest.World {
	t.Helper()
	return grainstest.New(t, NewAccountKind(quiet, upTo100), newLedgerKind())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func deposit(t *testing.T, w *grainstest.World, key string, cents int64) {
	t.Helper()
	_, err := AccountAt(w, key).Deposit(t.Context(), cents)
	must(t, err)
}

// expect lets all messages arrive, and compares a balance.
func expect(t *testing.T, w *grainstest.World, key string, cents int64) Account {
	t.Helper()
	w.Settle()
	a, err := AccountAt(w, key).Look(t.Context())
	if a.Cents != cents || err != nil {
		t.Fatalf("%s has %d cents, %v; want %d", key, a.Cents, err, cents)
	}
	return a
}

func TestCalls(t *testing.T) {
	w, ctx := open(t), t.Context()
	alice := AccountAt(w, "alice")
	for range 2 {
		if n, err := alice.IdempotencyKey("gift").Deposit(ctx, 70); n != 70 || err != nil {
			t.Fatalf("got %d, %v", n, err)
		}
	}
	must(t, alice.Transfer(ctx, Payment{To: "bob", Cents: 30}))
	if err := alice.Transfer(ctx, Payment{To: "bob", Cents: 41}); !errors.Is(err, NoFunds) {
		t.Errorf("an overdraft got %v", err)
	}
	expect(t, w, "alice", 40)
	expect(t, w, "bob", 30)
	if n, err := alice.PaidTo(ctx, "bob"); n != 30 || err != nil {
		t.Errorf("the table has %d, %v", n, err)
	}
	if n, err := ledgerAt(w, "all").Total(ctx); n != 30 || err != nil {
		t.Errorf("the ledger has %d, %v", n, err)
	}
}

func TestAGuardReachesTheCall(t *testing.T) {
	w := open(t)
	must(t, AccountAt(w, "alice").Guarded(handles.Guard{Lock: "l", Token: 5}).Close(t.Context()))
	if err := AccountAt(w, "alice").Guarded(handles.Guard{Lock: "l", Token: 4}).Close(t.Context()); err == nil {
		t.Error("an older token was accepted")
	}
}

func TestAWatchSeesAChange(t *testing.T) {
	w := open(t)
	for cents, err := range AccountAt(w, "alice").WatchBalance(t.Context()) {
		must(t, err)
		if cents == 5 {
			return
		}
		deposit(t, w, "alice", 5)
	}
	t.Error("the watch has ended")
}

func TestTransactions(t *testing.T) {
	w := open(t)
	txn := handles.NewTxn(w, "alice")
	AccountIn(txn, "alice").Deposit(5)
	balance := AccountIn(txn, "alice").Balance()
	must(t, txn.Commit(t.Context()))
	if n, err := balance.Value(); n != 5 || err != nil {
		t.Errorf("got %d, %v", n, err)
	}
	txn = handles.NewTxn(w, "alice")
	AccountIn(txn, "alice").Deposit(5)
	AccountIn(txn, "bob").Transfer(Payment{To: "alice", Cents: 1})
	if err := txn.Commit(t.Context()); !errors.Is(err, NoFunds) {
		t.Errorf("got %v", err)
	}
	expect(t, w, "alice", 5)
}

func TestRefusedMessagesComeBack(t *testing.T) {
	w := open(t)
	deposit(t, w, "alice", 2000)
	must(t, AccountAt(w, "bob").Close(t.Context()))
	must(t, AccountAt(w, "alice").Transfer(t.Context(), Payment{To: "bob", Cents: 1500}))
	if a := expect(t, w, "alice", 2000); !slices.Equal(a.Notes, []string{"not counted: TOO_LARGE"}) {
		t.Errorf("the notes are %q", a.Notes)
	}
}

func TestInternalMethodsAreDenied(t *testing.T) {
	w := open(t)
	for _, err := range []error{AccountAt(w, "alice").fee(t.Context()), ledgerAt(w, "all").Count(t.Context(), 1)} {
		if !errors.Is(err, failure.Denied) {
			t.Errorf("got %v", err)
		}
	}
	if _, err := grains.Write[Payment, struct{}]("Account", "Record").Call(t.Context(), w, "alice", Payment{}); !errors.Is(err, failure.UnknownMethod) {
		t.Errorf("a helper got %v", err)
	}
}

func TestSlowHandlersAndTasksGetTheirDependencies(t *testing.T) {
	w, ctx := open(t), t.Context()
	alice := AccountAt(w, "alice")
	must(t, alice.TopUp(ctx, 100))
	if err := alice.TopUp(ctx, 101); !errors.Is(err, declined) {
		t.Errorf("got %v", err)
	}
	must(t, alice.Order(ctx, 20))
	must(t, alice.Order(ctx, 101))
	w.Advance(time.Minute)
	if a := expect(t, w, "alice", 120); !slices.Equal(a.Notes, []string{"receipt"}) {
		t.Errorf("the notes are %q", a.Notes)
	}
}

func TestAFailedTaskWithoutAReceiverIsStuck(t *testing.T) {
	w := grainstest.New(t, NewAccountKind(func() error { return declined }, upTo100))
	must(t, AccountAt(w, "alice").Order(t.Context(), 1))
	w.Advance(time.Hour)
	if stuck := w.Stuck(); len(stuck) != 1 {
		t.Errorf("the stuck messages are %v", stuck)
	}
}

func TestIndexes(t *testing.T) {
	w, ctx := open(t), t.Context()
	deposit(t, w, "alice", 3)
	deposit(t, w, "bob", 4)
	must(t, AccountAt(w, "bob").Close(ctx))
	_, err := AccountAt(w, "alice").Tag(ctx, url.Values{"tag": {"a", "b", "c"}})
	must(t, err)
	if sum, err := AccountIndexes.ByBalance.Sum(ctx, w, ""); sum != 7 || err != nil {
		t.Errorf("all accounts have %d, %v", sum, err)
	}
	if sum, err := AccountIndexes.ClosedWith.Sum(ctx, w, ""); sum != 4 || err != nil {
		t.Errorf("the closed accounts have %d, %v", sum, err)
	}
	if n, err := grains.NewIndex[Account, string]("Account", "tags").Count(ctx, w); n != 3 || err != nil {
		t.Errorf("there are %d tags, %v", n, err)
	}
}

// TestTakingOverFromExplicitDeclarations deploys the generated kinds on the states, the reminder and the
// stored result of kinds that were declared by hand.
func TestTakingOverFromExplicitDeclarations(t *testing.T) {
	type nothing = struct{}
	pay, fee := grains.Write[Payment, nothing]("Account", "Pay"), grains.Write[nothing, nothing]("Account", "Fee")
	count := grains.Write[int64, nothing]("books.Ledger", "Count")
	w := grainstest.New(t,
		grains.New("Account",
			grains.OnWrite(pay, func(a *Account, t *grains.Turn, p Payment) (nothing, error) {
				a.Cents = 100
				fee.Send(t, t.Key(), nothing{}, grains.Named("fee"), grains.Every(24*time.Hour))
				count.Send(t, "all", p.Cents)
				return nothing{}, nil
			}),
			grains.OnWrite(fee, func(*Account, *grains.Turn, nothing) (nothing, error) { return nothing{}, nil })),
		grains.New("books.Ledger", grains.OnWrite(count, func(l *ledgerV1, _ *grains.Turn, euros int64) (nothing, error) {
			l.Euros = euros
			return nothing{}, nil
		})))
	payment := Payment{To: "bob", Cents: 7}
	_, err := pay.IdempotencyKey("p").Call(t.Context(), w, "alice", payment)
	must(t, err)
	w.Settle()

	must(t, w.Deploy(NewAccountKind(quiet, upTo100), newLedgerKind()))
	must(t, AccountAt(w, "alice").IdempotencyKey("p").Transfer(t.Context(), payment))
	w.Advance(49 * time.Hour)
	expect(t, w, "alice", 98)
	if n, err := ledgerAt(w, "all").Total(t.Context()); n != 700 || err != nil {
		t.Errorf("the upgraded ledger has %d, %v", n, err)
	}
}

func TestCommentsReachOpenAPI(t *testing.T) {
	response := httptest.NewRecorder()
	api := open(t).Web(AccountMethods.Transfer.Allow(grains.Anyone))
	api.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/openapi.json", http.NoBody))
	document := response.Body.String()
	for _, want := range []string{"/Account/Pay", "Transfer sends money", "Account holds the money", `move \"money\"`, "To is the key", "the amount", "NO_FUNDS"} {
		if !strings.Contains(document, want) {
			t.Errorf("the document lacks %s", want)
		}
	}
	for _, unwanted := range []string{"quern:", "Deposit adds", "is not sent"} {
		if strings.Contains(document, unwanted) {
			t.Errorf("the document has %s", unwanted)
		}
	}
}

func TestErrorsSpeakOfMarks(t *testing.T) {
	t.Parallel()
	type old struct{ Cents string }
	fill := grains.Write[string, bool](AccountKind, "Fill")
	w := grainstest.New(t, grains.New(AccountKind, grains.OnWrite(fill, func(s *old, _ *grains.Turn, cents string) (bool, error) {
		s.Cents = cents
		return true, nil
	})))
	_, err := fill.Call(t.Context(), w, "ann", "5")
	must(t, err)
	for want, k := range map[string]*grains.Kind{
		"the mark //quern:upgrade 1":                    NewAccountKind(quiet, upTo100),
		"package declared: Account: an invalid setting": NewAccountKind(quiet, upTo100).Invalid(errors.New("an invalid setting")),
	} {
		if err := w.Deploy(k); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v; want %q", err, want)
		}
	}
}
