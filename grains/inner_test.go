package grains_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// A visit is a request that makes a chain of calls through the grains whose keys are listed in
// Path.
type visit struct{ Path, How string }

type traveller struct{ Visits int64 }

var (
	travel = grains.Write[visit, int64]("Traveller", "Travel")
	arrive = grains.Write[int64, int64]("Traveller", "Arrive")
	visits = grains.Read[string, int64]("Traveller", "Visits")
)

func travellers() *grains.Kind {
	return grains.New("Traveller",
		grains.OnWrite(travel, func(s *traveller, t *grains.SlowTurn, v visit) (n int64, err error) {
			s.Visits++
			next, rest, _ := strings.Cut(v.Path, ",")
			if v.How == "lock" {
				lease, err := handles.NewLock(t, "gate").Acquire(t, handles.LockOptions{})
				if err != nil {
					return 0, err
				}
				defer func() { _ = lease.Release(context.WithoutCancel(t)) }()
			}
			switch {
			case next != "" && rest != "":
				n, err = travel.Call(t, t, next, visit{rest, v.How})
			case next != "" && v.How == "read":
				n, err = visits.Call(t, t, next, "")
			case next != "":
				n, err = arrive.Call(t, t, next, 1)
			}
			return n, err
		}),
		grains.OnWrite(arrive, func(s *traveller, _ *grains.Turn, n int64) (int64, error) {
			s.Visits += n
			return s.Visits, nil
		}),
		grains.OnRead(visits, func(s *traveller, _ *grains.View, _ string) (int64, error) { return s.Visits, nil }))
}

// TestHandlersCallGrains checks that slow handlers can call other grains, and that a call that
// would wait for itself fails immediately.
func TestHandlersCallGrains(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testHandlersCallGrains)
}

func testHandlersCallGrains(t *testing.T) {
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{travellers()}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
	for _, row := range []struct {
		from string
		visit
		want int64
		says string
	}{
		{"a1", visit{"b1", ""}, 1, ""},
		{"a2", visit{"b2,c2", ""}, 1, ""},
		{"a3", visit{"a3", ""}, 0, "DEADLOCK: Traveller/a3 is waiting for this call (a3 → a3); use Send"},
		{"a4", visit{"b4,a4", ""}, 0, "DEADLOCK: Traveller/a4 is waiting for this call (a4 → b4 → a4); use Send"},
		{"a5", visit{"b5,c5,b5", ""}, 0, "DEADLOCK: Traveller/b5 is waiting for this call (b5 → c5 → b5); use Send"},
		{"a6", visit{"b6,a6", "read"}, 0, ""},
		{"a7", visit{"b7", "lock"}, 1, ""},
		{"a8", visit{"b8,c8", "lock"}, 0, `DEADLOCK: lock "gate" is held by a handler that is waiting for this call`},
	} {
		began := time.Now()
		n, err := travel.Call(t.Context(), node, row.from, row.visit)
		if n != row.want || (err == nil) != (row.says == "") || err != nil && (!errors.Is(err, failure.HandlerFailed) || !strings.Contains(err.Error(), row.says)) {
			t.Errorf("%s, %v: %d, %v", row.from, row.visit, n, err)
		}
		if time.Since(began) > 20*time.Second {
			t.Errorf("%s waited for %v", row.from, time.Since(began))
		}
	}
}

// TestInnerCallsAreNotRepeated checks that each grain is paid once, even if the paying handler
// runs again.
func TestInnerCallsAreNotRepeated(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var order []string
		failing := true
		pay := grains.Write[string, int64]("Payer", "Pay")
		payer := grains.New("Payer", grains.OnWrite(pay, func(_ *traveller, t *grains.SlowTurn, _ string) (int64, error) {
			for _, to := range order {
				if _, err := arrive.Call(t, t, to, 5); err != nil {
					return 0, err
				}
			}
			if _, err := handles.NewCounter(t, "paid").Add(t, 1); err != nil {
				return 0, err
			}
			if failing {
				return 0, errors.New("crashed")
			}
			return 1, nil
		}))
		node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{travellers(), payer}})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
		order = []string{"bob", "carol", "bob"}
		if _, err := pay.IdempotencyKey("order-17").Call(t.Context(), node, "alice", ""); !errors.Is(err, failure.HandlerFailed) {
			t.Fatal(err)
		}
		order, failing = []string{"carol", "bob", "bob"}, false
		if n, err := pay.IdempotencyKey("order-17").Call(t.Context(), node, "alice", ""); n != 1 || err != nil {
			t.Fatal(n, err)
		}
		for to, want := range map[string]int64{"bob": 10, "carol": 5} {
			if n, err := visits.Call(t.Context(), node, to, ""); n != want || err != nil {
				t.Errorf("%s has %d, %v; want %d", to, n, err, want)
			}
		}
		if n, err := node.Counter("paid").Get(t.Context()); n != 1 || err != nil {
			t.Errorf("the counter is %d, %v", n, err)
		}
	})
}

// TestHandlerThatBeginsAnewHasItsLock checks that a handler that runs again gets its lock with a
// new token, without waiting for the first run to release the lock.
func TestHandlerThatBeginsAnewHasItsLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var tokens []uint64
		enter := grains.Write[string, int64]("Guest", "Enter")
		guest := grains.New("Guest", grains.OnWrite(enter, func(_ *traveller, t *grains.SlowTurn, _ string) (int64, error) {
			grant, err := handles.NewLock(t, "gate").Grant(t, handles.LockOptions{TTL: time.Hour})
			if tokens = append(tokens, grant.Token); err == nil && len(tokens) == 1 {
				err = errors.New("crashed")
			}
			return 0, err
		}))
		node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{guest}})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
		for range 2 {
			_, err = enter.IdempotencyKey("visit").Call(t.Context(), node, "alice", "")
		}
		if err != nil || len(tokens) != 2 || tokens[0] == 0 || tokens[0] >= tokens[1] {
			t.Errorf("tokens %v, %v", tokens, err)
		}
	})
}
