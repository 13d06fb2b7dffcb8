package workflow_test

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/workflow"
)

type none = struct{}

const (
	rejected = failure.Refusal("REJECTED")
	closed   = failure.Refusal("CLOSED")
)

type account struct {
	Cents  int
	Closed bool
}

var (
	add       = grains.Write[int, int]("Account", "Add")
	addSlowly = grains.Write[int, int]("Account", "AddSlowly")
	setClosed = grains.Write[bool, none]("Account", "SetClosed")
	whoami    = grains.Write[none, string]("Account", "Whoami")
	balance   = grains.Read[none, int]("Account", "Balance")

	accounts = grains.New("Account",
		grains.OnWrite(add, func(a *account, _ *grains.Turn, cents int) (int, error) { return a.add(cents) }),
		grains.OnWrite(addSlowly, func(a *account, _ *grains.SlowTurn, cents int) (int, error) { return a.add(cents) }),
		grains.OnWrite(setClosed, func(a *account, _ *grains.Turn, to bool) (none, error) {
			a.Closed = to
			return none{}, nil
		}),
		grains.OnWrite(whoami, func(_ *account, t *grains.Turn, _ none) (string, error) {
			return t.Caller().User + "/" + t.Meta("language"), nil
		}),
		grains.OnRead(balance, func(a *account, _ *grains.View, _ none) (int, error) { return a.Cents, nil }))

	order  = workflow.New[int, string]("Order")
	note   = workflow.NewSignal[string]("Order", "Note")
	refund = workflow.NewStep[string, none]("Refund")
	double = workflow.NewStep[int, int]("Double")
)

func (a *account) add(cents int) (int, error) {
	if a.Closed {
		return 0, closed.Refuse("the account is closed").With("since", "today")
	}
	a.Cents += cents
	return a.Cents, nil
}

// code is a function of the workflow order.
type code = func(*workflow.Run, int) (string, error)

// bank is another system, which accepts idempotency keys.
type bank struct {
	mu               sync.Mutex
	charges, refunds map[string]int
}

func newBank() *bank { return &bank{charges: map[string]int{}, refunds: map[string]int{}} }

func (b *bank) counts() (charges, refunds int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.charges), len(b.refunds)
}

// orders binds the workflow order to a function, and to the bank.
func (b *bank) orders(c code, more ...workflow.Part) *grains.Kind {
	return order.Kind(c, append(more,
		workflow.OnSignal(approval),
		workflow.OnSignal(note),
		workflow.OnStep(charge, func(a *workflow.Attempt, cents int) (string, error) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.charges[a.ID()] = cents
			return a.ID(), nil
		}),
		workflow.OnStep(refund, func(a *workflow.Attempt, receipt string) (none, error) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.refunds[a.ID()] = b.charges[receipt]
			return none{}, nil
		}),
		workflow.OnStep(double, func(_ *workflow.Attempt, n int) (int, error) { return 2 * n, nil }))...)
}

// ships returns a child workflow that takes a day.
func ships() *grains.Kind {
	return ship.Kind(func(w *workflow.Run, what string) (string, error) {
		return what + " sent", w.Sleep("pack", 24*time.Hour)
	})
}

// begun returns a world in which the run "o" has got as far as it can.
func begun(t *testing.T, c code, more ...workflow.Part) *grainstest.World {
	t.Helper()
	w := grainstest.New(t, accounts, ships(), newBank().orders(c, more...))
	do(t, w, order.Start, "o", 5)
	w.Settle()
	return w
}

// insist repeats a call that a crash has interrupted.
func insist[A any](t *testing.T, call func() (A, error)) A {
	t.Helper()
	out, err := call()
	for tries := 0; err != nil && !errors.Is(err, failure.Refused) && tries < 3; tries++ {
		out, err = call()
	}
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func do[Q, A any](t *testing.T, to handles.Invoker, m grains.WriteMethod[Q, A], key string, in Q) A {
	t.Helper()
	return insist(t, func() (A, error) { return m.Call(t.Context(), to, key, in) })
}

func wantRefusal[Q, A any](t *testing.T, to handles.Invoker, m grains.WriteMethod[Q, A], key string, in Q, want error) {
	t.Helper()
	if _, err := m.Call(t.Context(), to, key, in); !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

// settler is a test world, or a node in a bubble.
type settler interface {
	handles.Invoker
	Settle()
}

func status[Q, A any](t *testing.T, w settler, f workflow.Workflow[Q, A], key string) workflow.Status[A] {
	t.Helper()
	w.Settle()
	return insist(t, func() (workflow.Status[A], error) { return f.Status.Call(t.Context(), w, key, none{}) })
}

// wantRun checks the phase of the run "o", and a part of its result, its problem or its error.
func wantRun(t *testing.T, w settler, phase workflow.Phase, text string) {
	t.Helper()
	s := status(t, w, order, "o")
	got := s.Result + s.Problem
	if s.Fault != nil {
		got += s.Fault.Err().Error()
	}
	if s.Phase != phase || !strings.Contains(got, text) {
		t.Fatalf("the run is %q with %.300q, want %q with %q", s.Phase, got, phase, text)
	}
}

func cents(t *testing.T, w handles.Invoker, key string) int {
	t.Helper()
	return insist(t, func() (int, error) { return balance.Call(t.Context(), w, key, none{}) })
}

func history[Q, A any](t *testing.T, w handles.Invoker, f workflow.Workflow[Q, A], key string) (all []workflow.Record) {
	t.Helper()
	for after := ""; ; after = all[len(all)-1].Name {
		page, err := f.History.Call(t.Context(), w, key, after)
		if err != nil {
			t.Fatal(err)
		}
		if len(page) == 0 {
			return all
		}
		all = append(all, page...)
	}
}

// realNode is a node in a bubble. Unlike a test world, it parks the functions of long runs.
type realNode struct {
	*testnode.Rig

	t *testing.T
}

func newNode(t *testing.T) *realNode {
	t.Helper()
	return &realNode{testnode.New(t), t}
}

func (n *realNode) Settle() { n.Advance(time.Second) }

func (*realNode) Advance(d time.Duration) { bubble.Pass(d) }
