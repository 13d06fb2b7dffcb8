package main

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/cmd/protoc-gen-quern/testdata/ledgerv1"
	"github.com/quern-io/quern/cmd/protoc-gen-quern/testdata/meterv1"
	"github.com/quern-io/quern/cmd/protoc-gen-quern/testdata/shopv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

type carts struct{}

func (carts) Put(s *shopv1.CartState, _ *grains.Turn, in *shopv1.Item) (*shopv1.CartState, error) {
	s.Items = append(s.Items, in)
	return s, nil
}

func (carts) Get(s *shopv1.CartState, _ *grains.View, _ *emptypb.Empty) (*shopv1.CartState, error) {
	return s, nil
}

func (carts) Pay(s *shopv1.CartState, t *grains.SlowTurn, by *shopv1.Item) (*shopv1.CartState, error) {
	bought := &shopv1.CartState{Items: s.GetItems()}
	s.Items = []*shopv1.Item{by}
	return bought, t.Err()
}

func (carts) Clear(_ *shopv1.CartState, t *grains.Turn, _ *emptypb.Empty) (*emptypb.Empty, error) {
	t.Delete()
	return nil, nil
}

func (c carts) Empty(s *shopv1.CartState, t *grains.Turn, in *emptypb.Empty) (*emptypb.Empty, error) {
	return c.Clear(s, t, in)
}

type ledgers struct{}

func (ledgers) Book(s *ledgerv1.LedgerState, _ *grains.Turn, in *shopv1.Item) (*ledgerv1.Entry, error) {
	s.SetTotal(s.GetTotal() + in.GetCount())
	s.SetLast(ledgerv1.Entry_builder{Name: new(in.GetName()), Total: new(s.GetTotal())}.Build())
	return s.GetLast(), nil
}

func (ledgers) Last(s *ledgerv1.LedgerState, _ *grains.View, _ *ledgerv1.Entry) (*ledgerv1.Entry, error) {
	return s.GetLast(), nil
}

type meters struct{}

func (meters) Count(s *meterv1.MeterState, _ *grains.Turn, in *meterv1.Reading) (*meterv1.Reading, error) {
	s.Value = new(s.GetValue() + in.GetValue())
	return &meterv1.Reading{Value: s.Value}, nil
}

func (meters) Read(s *meterv1.MeterState, _ *grains.View, _ *meterv1.Reading) (*meterv1.Reading, error) {
	return &meterv1.Reading{Value: new(s.GetValue())}, nil
}

// TestKinds runs generated kinds on a node, and calls them in process and over the network.
func TestKinds(t *testing.T) {
	t.Parallel()

	node, err := quern.Open(t.Context(), quern.Config{
		Store: quern.StoreMemory, Listen: "127.0.0.1:0",
		Kinds: []*grains.Kind{shopv1.NewCartKind(carts{}), ledgerv1.NewLedgerKind(ledgers{}), meterv1.NewMeterKind(meters{})},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
	remote, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer remote.Close()
	for key, to := range map[string]handles.Invoker{"node": node, "client": remote} {
		t.Run(key, func(t *testing.T) {
			useCart(t, shopv1.CartAt(to, key))
			useLedger(t, ledgerv1.LedgerAt(to, key))
			useMeter(t, meterv1.MeterAt(to, key))
		})
	}
}

// useCart checks that a handle adds idempotency keys and guards to its writes.
func useCart(t *testing.T, cart shopv1.CartHandle) {
	t.Helper()
	for range 2 {
		if _, err := cart.IdempotencyKey("first").Put(t.Context(), &shopv1.Item{Name: "tea"}); err != nil {
			t.Error(err)
		}
	}
	guarded := func(token uint64) error {
		_, err := cart.Guarded(handles.Guard{Lock: "l", Token: token}).Put(t.Context(), &shopv1.Item{Name: "milk"})
		return err
	}
	if err := guarded(2); err != nil {
		t.Error(err)
	}
	if err := guarded(1); !errors.Is(err, failure.FencedToken) {
		t.Errorf("a lower token: %v", err)
	}
	all, err := cart.Get(t.Context(), nil)
	if err != nil || len(all.GetItems()) != 2 || all.GetItems()[1].GetName() != "milk" {
		t.Errorf("the cart has %v, %v", all, err)
	}
	for watched, err := range cart.WatchGet(t.Context(), nil) {
		if err != nil || len(watched.GetItems()) != 2 {
			t.Errorf("the watch of the cart yields %v, %v", watched, err)
		}
		break
	}
	bought, err := cart.Pay(t.Context(), &shopv1.Item{Name: "card"})
	if all, _ = cart.Get(t.Context(), nil); err != nil || len(bought.GetItems()) != 2 || len(all.GetItems()) != 1 || all.GetItems()[0].GetName() != "card" {
		t.Errorf("bought %v, %v; left %v", bought, err, all)
	}
	_, err = cart.Clear(t.Context(), &emptypb.Empty{})
	if all, _ = cart.Get(t.Context(), nil); err != nil || len(all.GetItems()) > 0 {
		t.Errorf("after Clear the cart has %v, %v", all, err)
	}
}

func useLedger(t *testing.T, ledger ledgerv1.LedgerHandle) {
	t.Helper()
	for range 2 {
		if _, err := ledger.Book(t.Context(), &shopv1.Item{Name: "tea", Count: new(int64(3))}); err != nil {
			t.Error(err)
		}
	}
	last, err := ledger.Last(t.Context(), nil)
	if err != nil || last.GetName() != "tea" || last.GetTotal() != 6 {
		t.Errorf("the ledger has %v, %v", last, err)
	}
}

func useMeter(t *testing.T, meter meterv1.MeterHandle) {
	t.Helper()
	if _, err := meter.Count(t.Context(), &meterv1.Reading{Value: new(int64(5))}); err != nil {
		t.Error(err)
	}
	read, err := meter.Read(t.Context(), &meterv1.Reading{Value: new(int64(0))})
	if err != nil || read.GetValue() != 105 {
		t.Errorf("the meter has %v, %v", read, err)
	}
}

// forwarders count a reading on the meter "total" an hour later.
type forwarders struct{ meters }

func (f forwarders) Count(s *meterv1.MeterState, t *grains.Turn, in *meterv1.Reading) (*meterv1.Reading, error) {
	if t.Key() != "total" {
		meterv1.SendToMeter(t, "total").Count(in, grains.After(time.Hour))
	}
	return f.meters.Count(s, t, in)
}

func TestMessagesAndTransactions(t *testing.T) {
	t.Parallel()

	w := grainstest.New(t, meterv1.NewMeterKind(forwarders{}))
	five := &meterv1.Reading{Value: new(int64(5))}
	txn := handles.NewTxn(w, "a")
	counted := meterv1.MeterIn(txn, "a").Count(five)
	other := meterv1.MeterIn(txn, "b").Read(five)
	if err := txn.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if a, err := counted.Value(); err != nil || a.GetValue() != 105 {
		t.Errorf("the write returned %v, %v", a, err)
	}
	if b, err := other.Value(); err != nil || b.GetValue() != 100 {
		t.Errorf("the read returned %v, %v", b, err)
	}
	for _, want := range []int64{100, 105} {
		w.Advance(40 * time.Minute)
		if total, err := meterv1.MeterAt(w, "total").Read(t.Context(), five); err != nil || total.GetValue() != want {
			t.Errorf("the total is %v, %v; want %d", total, err, want)
		}
	}
}

func TestCommentsReachOpenAPI(t *testing.T) {
	t.Parallel()

	kind := shopv1.NewCartKind(carts{})
	response := httptest.NewRecorder()
	grainstest.New(t, kind).Handler(kind).ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/openapi.json", nil))
	for _, want := range []string{
		`"A Cart holds what a customer is about to buy.\n\nIts key is the customer's name."`,
		`"Get returns all items."`,
		`"Pay buys all items, and returns them."`,
	} {
		if !strings.Contains(response.Body.String(), `"description": `+want) {
			t.Errorf("the document lacks the description %s", want)
		}
	}
}
