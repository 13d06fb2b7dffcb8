package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

var none struct{}

func accept(context.Context, string, int64) error { return nil }

// newShop returns a world with an event of four seats, which cost 30 euros each.
func newShop(t *testing.T, cards Cards) *grainstest.World {
	t.Helper()
	w := grainstest.Strict(t, events, customers, orders(cards))
	_, err := Open.Call(t.Context(), w, "gala", Event{"Gala", 30_00, make([]Seat, 4)})
	must(t, err)
	return w
}

// visitor sends requests to the shop, as a browser would.
type visitor struct {
	*testing.T

	site        http.Handler
	cookie, key string
}

func logIn(t *testing.T, w *grainstest.World, email string) *visitor {
	t.Helper()
	v := &visitor{T: t, site: site{w}.routes(w.Web(open...)), key: digest(email)}
	v.expect("/login", Login{email, "a long secret"}, "{}")
	return v
}

// post returns the response to a request. Equal requests have equal idempotency keys.
func (v *visitor) post(path string, request any) string {
	v.Helper()
	body, err := json.Marshal(request)
	must(v.T, err)
	r, got := httptest.NewRequestWithContext(v.Context(), http.MethodPost, path, bytes.NewReader(body)), httptest.NewRecorder()
	r.Header = http.Header{"Content-Type": {"application/json"}, "Cookie": {v.cookie}, "Idempotency-Key": {digest(v.key + path + string(body))}}
	v.site.ServeHTTP(got, r)
	if cookie, _, _ := strings.Cut(got.Header().Get("Set-Cookie"), ";"); cookie != "" {
		v.cookie = cookie
	}
	return got.Body.String()
}

func (v *visitor) expect(path string, request any, want string) {
	v.Helper()
	if got := v.post(path, request); !strings.Contains(got, want) {
		v.Errorf("%s %v: got %s, want %s", path, request, got, want)
	}
}

func (v *visitor) hold(seats ...int) {
	v.Helper()
	for _, seat := range seats {
		v.expect("/api/Event/Hold?key=gala", seat, "{}")
	}
}

// summary waits for the world, and describes its seats, a wallet and all orders.
func summary(t *testing.T, w *grainstest.World, customer string) string {
	t.Helper()
	w.Settle()
	seats, err := Look.Call(t.Context(), w, "gala", none)
	must(t, err)
	cents, err := Balance.Call(t.Context(), w, customer, none)
	must(t, err)
	text := fmt.Sprint(seats.Seats, " ", cents)
	for order, err := range grains.All[Order](t.Context(), w, "Order", grains.Range[string]{}) {
		must(t, err)
		text += " " + order.State.Status
	}
	return text
}

func expectSummary(t *testing.T, w *grainstest.World, customer, want string) {
	t.Helper()
	if got := summary(t, w, customer); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAHoldExpires(t *testing.T) {
	w := newShop(t, accept)
	alice, bob := w.As(grains.Caller{User: "alice"}), w.As(grains.Caller{User: "bob"})
	_, err := Hold.Call(t.Context(), alice, "gala", 0)
	must(t, err)
	if _, err := Hold.Call(t.Context(), bob, "gala", 0); !errors.Is(err, SeatTaken) {
		t.Errorf("got %v", err)
	}
	w.Advance(holdTime)
	_, err = Hold.Call(t.Context(), bob, "gala", 0)
	must(t, err)
}

func TestNobodyHoldsAllSeats(t *testing.T) {
	w := grainstest.Strict(t, events).As(grains.Caller{User: "alice"})
	_, err := Open.Call(t.Context(), w, "gala", Event{Seats: make([]Seat, 2*maxHolds)})
	must(t, err)
	for seat := range maxHolds + 1 {
		if _, err := Hold.Call(t.Context(), w, "gala", seat); errors.Is(err, TooMany) != (seat == maxHolds) {
			t.Errorf("seat %d: got %v", seat, err)
		}
	}
}

func TestAPurchaseSurvivesEachCrash(t *testing.T) {
	for commit := range 12 {
		var charges sync.Map
		w := newShop(t, func(_ context.Context, id string, cents int64) error {
			charges.Store(id, cents)
			return nil
		})
		alice := logIn(t, w, "alice@example.com")
		alice.hold(0, 1)
		w.CrashAt(commit)
		for range 3 { // the page retries
			alice.post("/buy", Purchase{"gala", []int{0, 1}, 60_00, 50_00})
		}
		w.Advance(time.Hour)
		expectSummary(t, w, alice.key, "[sold sold free free] 0 paid")
		var charged int64
		for _, cents := range charges.Range {
			n, _ := cents.(int64)
			charged += n
		}
		if charged != 10_00 {
			t.Errorf("crash at commit %d: the card was charged %d cents", commit, charged)
		}
	}
}

func TestARefusedPurchaseChangesNothing(t *testing.T) {
	w := newShop(t, accept)
	alice, bob := logIn(t, w, "alice@example.com"), logIn(t, w, "bob@example.com")
	alice.hold(0, 1)
	bob.hold(2)
	for _, c := range []struct {
		Purchase

		want string
	}{
		{Purchase{"gala", []int{0, 2}, 60_00, 0}, "NOT_HELD"},
		{Purchase{"gala", []int{0, 0}, 60_00, 0}, "NOT_HELD"},
		{Purchase{"gala", []int{0, 9}, 60_00, 0}, "NOT_HELD"},
		{Purchase{"gala", []int{0, 1}, 1, 0}, "WRONG_PRICE"},
		{Purchase{"gala", []int{0}, 30_00, 40_00}, "WRONG_PRICE"},
		{Purchase{"other", nil, 0, 0}, "WRONG_PRICE"},
		{Purchase{"gala", []int{0, 1}, 60_00, 60_00}, "NO_FUNDS"},
		{Purchase{"gala", []int{0, 1}, 60_00, -1}, "NO_FUNDS"},
	} {
		alice.expect("/buy", c.Purchase, `"refusal":"`+c.want)
	}
	expectSummary(t, w, alice.key, "[held held held free] 5000")
}

func TestADeclinedCardUndoesThePurchase(t *testing.T) {
	w := newShop(t, func(context.Context, string, int64) error { return Declined })
	alice := logIn(t, w, "alice@example.com")
	alice.hold(0, 1)
	alice.post("/buy", Purchase{"gala", []int{0, 1}, 60_00, 50_00})
	expectSummary(t, w, alice.key, "[free free free free] 5000 canceled")
}

func TestUnpaidForAnHour(t *testing.T) {
	w := newShop(t, func(context.Context, string, int64) error { return errors.New("the provider is down") })
	alice := logIn(t, w, "alice@example.com")
	alice.hold(0, 1)
	alice.post("/buy", Purchase{"gala", []int{0}, 30_00, 0})
	alice.post("/buy", Purchase{"gala", []int{1}, 30_00, 30_00})
	for want := range 2 {
		w.Advance(40 * time.Minute)
		var log strings.Builder
		must(t, warnUnpaid(t.Context(), w, w.Now(), slog.New(slog.NewTextHandler(&log, nil))))
		if got := strings.Count(log.String(), "unpaid"); got != want {
			t.Errorf("got %d warnings, want %d", got, want)
		}
	}
}

func TestCustomersAreKeptApart(t *testing.T) {
	w := newShop(t, accept)
	alice, bob := logIn(t, w, "alice@example.com"), logIn(t, w, "bob@example.com")
	alice.hold(0)
	alice.post("/buy", Purchase{"gala", []int{0}, 30_00, 30_00})
	alice.expect("/account", none, `"Status":"paid"`)
	bob.expect("/account", none, `"Orders":null`)
	bob.expect("/api/Customer/Balance?key="+alice.key, none, "DENIED")
	bob.expect("/api/Event/Sell?key=gala", Purchase{}, "DENIED")
	bob.expect("/login", Login{" Alice@example.com", "another secret"}, "BAD_LOGIN")
	for _, bob.cookie = range []string{strings.Replace(bob.cookie, bob.key, alice.key, 1), "session=:", ""} {
		bob.expect("/buy", Purchase{"gala", []int{1}, 30_00, 0}, "UNAUTHENTICATED")
	}
}

func TestLeavingErasesTheCustomer(t *testing.T) {
	w := newShop(t, accept)
	alice := logIn(t, w, "alice@example.com")
	alice.hold(0)
	alice.post("/buy", Purchase{"gala", []int{0}, 30_00, 30_00})
	alice.expect("/api/Customer/Leave?key="+alice.key, none, "{}")
	w.Advance(time.Minute)
	expectSummary(t, w, alice.key, "[sold free free free] 0 paid")
	for c, err := range grains.All[Customer](t.Context(), w, "Customer", grains.Range[string]{}) {
		t.Errorf("a customer remains: %+v, %v", c.State, err)
	}
	logIn(t, w, "alice@example.com").expect("/account", none, `"Orders":null`)
}

func TestOrdersOfTheFirstVersion(t *testing.T) {
	store := grains.Write[orderV1, struct{}]("Order", "Store")
	w := grainstest.Strict(t, grains.New("Order", grains.OnWrite(store, func(o *orderV1, _ *grains.Turn, in orderV1) (struct{}, error) {
		*o = in
		return none, nil
	})))
	txn := handles.NewTxn(w, "a")
	store.In(txn, "a", orderV1{Customer: "alice", Placed: w.Now(), Paid: true})
	store.In(txn, "b", orderV1{Customer: "alice", Placed: w.Now()})
	must(t, txn.Commit(t.Context()))

	must(t, w.Deploy(events, customers, orders(accept)))
	w.Settle()
	var got []string
	for order, err := range ByCustomer.Find(t.Context(), w, "alice") {
		must(t, err)
		got = append(got, order.State.Status)
	}
	if fmt.Sprint(got) != "[paid unpaid]" {
		t.Errorf("got %v", got)
	}
}

func TestTypes(t *testing.T) {
	grainstest.CheckTypes(t, "testdata/types.json", events, customers, orders(accept))
}
