package main

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"testing"

	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// company is a fake payment provider. The provider charges a card once per idempotency key and
// declines amounts above 1,000 cents.
type company struct {
	mu      sync.Mutex
	charged map[string]int64 // by idempotency key; guarded by mu
}

func (c *company) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	cents, err := strconv.ParseInt(r.FormValue("cents"), 10, 64)
	if err != nil || cents > 1000 {
		w.WriteHeader(http.StatusPaymentRequired)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.charged[r.Header.Get("Idempotency-Key")] = cents
}

// The helper named "do" retries a call until its outcome is known, as a client does, and then
// waits for the messages that the call sent.
func do[Q any](t *testing.T, w *grainstest.World, m grains.WriteMethod[Q, *bankv1.Balance], key, id string, in Q, want error) {
	t.Helper()
	_, err := m.IdempotencyKey(id).Call(t.Context(), w, key, in)
	for errors.Is(err, failure.OutcomeUnknown) {
		_, err = m.IdempotencyKey(id).Call(t.Context(), w, key, in)
	}
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", id, err, want)
	}
	w.Settle()
}

// TestTransfers cuts the power at each commit in turn and checks that the final balances are the
// same every time.
func TestTransfers(t *testing.T) {
	m := bankv1.AccountMethods
	for commit := range 12 {
		company := &company{charged: make(map[string]int64)}
		server := httptest.NewServer(company)
		w := grainstest.New(t, kind(cards(server.URL)))
		w.CrashAt(commit)
		do(t, w, m.Close, "carol", "order-1", &bankv1.CloseRequest{}, nil)
		do(t, w, m.TopUp, "alice", "order-2", &bankv1.TopUpRequest{Cents: 1000}, nil)
		do(t, w, m.TopUp, "alice", "order-3", &bankv1.TopUpRequest{Cents: 1001}, declined)
		do(t, w, m.Transfer, "alice", "order-4", &bankv1.TransferRequest{To: "bob", Cents: 300}, nil)
		do(t, w, m.Transfer, "alice", "order-5", &bankv1.TransferRequest{To: "carol", Cents: 500}, nil) // refused and refunded
		do(t, w, m.Transfer, "bob", "order-6", &bankv1.TransferRequest{To: "alice", Cents: 301}, noFunds)
		for key, want := range map[string]int64{"alice": 700, "bob": 300, "carol": 0} {
			checkBalance(t, bankv1.AccountAt(w, key), want)
		}
		if len(company.charged) != 1 {
			t.Errorf("crash at %d: charged %v", commit, company.charged)
		}
		server.Close()
	}
}
