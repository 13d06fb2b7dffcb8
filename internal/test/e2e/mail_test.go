//go:build system

package e2e

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A purse is an account that pays other accounts with messages.
type purse struct{ Cents, Payments int64 }

type payment struct {
	To    string
	Cents int64
}

const closed = failure.Refusal("CLOSED")

var (
	purseDeposit = grains.Write[int64, int64]("Purse", "Deposit")
	pursePay     = grains.Write[payment, int64]("Purse", "Pay")
	purseGet     = grains.Read[struct{}, purse]("Purse", "Get")
)

// purses returns the kind of purses. The purse "closed" refuses all payments.
func purses() *grains.Kind {
	return grains.New("Purse",
		grains.OnWrite(purseDeposit, func(p *purse, t *grains.Turn, cents int64) (int64, error) {
			if t.Key() == "closed" {
				return 0, closed
			}
			p.Cents += cents
			p.Payments++
			return p.Cents, nil
		}),
		grains.OnWrite(pursePay, func(p *purse, t *grains.Turn, to payment) (int64, error) {
			if p.Cents < to.Cents {
				return 0, noFunds
			}
			p.Cents -= to.Cents
			purseDeposit.Send(t, to.To, to.Cents)
			return p.Cents, nil
		}),
		grains.OnRead(purseGet, func(p *purse, _ *grains.View, _ struct{}) (purse, error) { return *p, nil }),
		grains.OnRefusal(purseDeposit, func(p *purse, _ *grains.Turn, r grains.Refused[int64]) error {
			p.Cents += r.In
			return nil
		}),
	)
}

const (
	purseCount    = 20
	purseStart    = 1000
	pursePayments = 50 // per purse
)

func purseKey(i int) string { return fmt.Sprint("purse-", i%purseCount) }

// This helper retries a call until it succeeds. The call must have an idempotency key.
func again(t *testing.T, call func() error) {
	t.Helper()
	for err := call(); err != nil; err = call() {
		if e, ok := err.(*failure.Error); !ok || !e.Retryable() && e.Outcome() != failure.Unknown {
			t.Error(err)
			return
		}
	}
}

// payAround makes each purse pay the other purses, and pay the closed purse once.
func payAround(t *testing.T, nodes []*quern.Node) {
	t.Helper()
	var all sync.WaitGroup
	for i := range purseCount {
		all.Go(func() {
			node := nodes[i%len(nodes)]
			again(t, func() error {
				_, err := purseDeposit.IdempotencyKey("start").Call(t.Context(), node, purseKey(i), purseStart)
				return err
			})
			for n := range pursePayments + 1 {
				p := payment{purseKey(i + n + 1), int64(n % 7)}
				if n == pursePayments {
					p = payment{"closed", 100}
				}
				again(t, func() error {
					_, err := pursePay.IdempotencyKey(fmt.Sprint("payment-", n)).Call(t.Context(), node, purseKey(i), p)
					return err
				})
			}
		})
	}
	all.Wait()
}

// awaitPayments waits until all payments have arrived, and checks that no payment was lost or
// duplicated.
func awaitPayments(t *testing.T, node *quern.Node) {
	t.Helper()
	const wantPayments, wantCents = purseCount * (pursePayments + 1), purseCount * purseStart
	look := time.NewTicker(5 * time.Millisecond)
	defer look.Stop()
	for {
		var cents, payments int64
		for i := range purseCount {
			p, err := purseGet.Call(t.Context(), node, purseKey(i), struct{}{})
			if err != nil {
				t.Fatal(err)
			}
			cents += p.Cents
			payments += p.Payments
		}
		switch {
		case cents == wantCents && payments == wantPayments:
			return
		case cents > wantCents || payments > wantPayments:
			t.Fatalf("%d cents by %d payments, want %d and %d", cents, payments, wantCents, wantPayments)
		}
		select {
		case <-look.C:
		case <-t.Context().Done():
			t.Fatalf("%d cents by %d payments, want %d and %d", cents, payments, wantCents, wantPayments)
		}
	}
}

// TestPaymentsArriveOnce checks that each message arrives once, even across a restart.
func TestPaymentsArriveOnce(t *testing.T) {
	t.Parallel()
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			config := quern.Config{Store: store, Kinds: []*grains.Kind{purses()}}
			if store == quern.StoreEmbedded {
				config.DataDir = t.TempDir()
			}
			node, err := quern.Open(t.Context(), config)
			if err != nil {
				t.Fatal(err)
			}
			payAround(t, []*quern.Node{node})
			if store == quern.StoreEmbedded {
				if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
					t.Fatal(err)
				}
				if node, err = quern.Open(t.Context(), config); err != nil {
					t.Fatal(err)
				}
			}
			awaitPayments(t, node)
			if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestMessagesBesideABrokenHandler checks that a message is retried if the message's handler calls
// runtime.Goexit. The other messages in the same delivery must be applied once, even after a
// restart.
func TestMessagesBesideABrokenHandler(t *testing.T) {
	t.Parallel()
	spread := grains.Write[int, int64]("Purse", "Spread")
	key := func(i int) string { return fmt.Sprint("{together}", i) }
	const receivers = 5
	for _, store := range []string{quern.StoreMemory, quern.StoreEmbedded} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			var broke atomic.Bool
			config := quern.Config{Store: store, Kinds: []*grains.Kind{grains.New("Purse",
				grains.OnWrite(purseDeposit, func(p *purse, t *grains.Turn, _ int64) (int64, error) {
					if t.Key() == key(1) && broke.CompareAndSwap(false, true) {
						runtime.Goexit()
					}
					p.Payments++
					return p.Payments, nil
				}),
				grains.OnWrite(spread, func(_ *purse, t *grains.Turn, n int) (int64, error) {
					for i := range n {
						purseDeposit.Send(t, key(i), 1)
					}
					return 0, nil
				}),
				grains.OnRead(purseGet, func(p *purse, _ *grains.View, _ struct{}) (purse, error) { return *p, nil }),
			)}}
			if store == quern.StoreEmbedded {
				config.DataDir = t.TempDir()
			}
			node, err := quern.Open(t.Context(), config)
			if err != nil {
				t.Fatal(err)
			}
			arrived := func() (n int64) {
				for i := range receivers {
					p, err := purseGet.Call(t.Context(), node, key(i), struct{}{})
					if err != nil || p.Payments > 1 {
						t.Fatalf("%d messages at %s, %v; want 1", p.Payments, key(i), err)
					}
					n += p.Payments
				}
				return n
			}
			if _, err := spread.Call(t.Context(), node, "sender", receivers); err != nil {
				t.Error(err)
			}
			await(t, func() bool { return arrived() == receivers })
			if store == quern.StoreEmbedded {
				if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
					t.Fatal(err)
				}
				if node, err = quern.Open(t.Context(), config); err != nil {
					t.Fatal(err)
				}
				if n := arrived(); n != receivers {
					t.Errorf("%d messages after a restart, want %d", n, receivers)
				}
			}
			if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestMessagesWaitForTheirHandler sends messages whose kind or method the recipient's node does
// not serve, as happens during an upgrade. The messages must wait until a node serves that kind
// and method.
func TestMessagesWaitForTheirHandler(t *testing.T) {
	t.Parallel()
	sell, take := grains.Write[int64, int64]("Shop", "Sell"), grains.Write[int64, int64]("Till", "Take")
	look := grains.Read[struct{}, int64]("Till", "Look")
	shop := grains.New("Shop", grains.OnWrite(sell, func(_ *purse, t *grains.Turn, cents int64) (int64, error) {
		take.Send(t, "till", cents)
		return 0, nil
	}))
	onLook := grains.OnRead(look, func(p *purse, _ *grains.View, _ struct{}) (int64, error) { return p.Cents, nil })
	onTake := grains.OnWrite(take, func(p *purse, _ *grains.Turn, cents int64) (int64, error) {
		p.Cents += cents
		return p.Cents, nil
	})
	config := quern.Config{DataDir: t.TempDir()}
	for version, kinds := range [][]*grains.Kind{{shop}, {shop, grains.New("Till", onLook)}, {shop, grains.New("Till", onLook, onTake)}} {
		config.Kinds = kinds
		node, err := quern.Open(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := sell.Call(t.Context(), node, "corner", 10); err != nil {
			t.Error(err)
		}
		await(t, func() bool {
			if version == 0 {
				return true
			}
			cents, err := look.Call(t.Context(), node, "till", struct{}{})
			if err != nil || cents > 30 {
				t.Fatal(cents, err)
			}
			return cents == 30 || version == 1 && strings.Contains(messagesAt(t, node, "Till", "till"), "UNKNOWN_METHOD")
		})
		if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
}

// await polls until the given function returns true. The timeout is long enough for the race
// detector on a busy machine.
func await(t *testing.T, happened func() bool) {
	t.Helper()
	poll.Within(t, 10*time.Minute, "the condition holds", happened)
}

// messagesAt returns a grain's pending messages in JSON, as "quern grain show" reads them.
func messagesAt(t *testing.T, node *quern.Node, kind, key string) string {
	t.Helper()
	var reply quernv1.GrainReply
	if err := node.Invoke(t.Context(), &handles.Operation{Method: invoke.GrainRead, Key: key, Reply: &reply, Request: &quernv1.GrainCommand{
		Kind: kind, Method: invoke.GrainMessages, Key: key, Encoding: quernv1.Encoding_ENCODING_JSON,
	}}); err != nil {
		t.Fatal(err)
	}
	return string(reply.GetReply())
}

// TestPaymentsBetweenNodes checks that messages reach the node that owns their recipient's shard.
func TestPaymentsBetweenNodes(t *testing.T) {
	t.Parallel()
	nodes := openCluster(t, 3, quern.StoreMemory, purses())
	payAround(t, nodes)
	awaitPayments(t, nodes[0])
}

// TestPaymentsWhileNodesLeave moves shards while messages are in flight, and checks that no
// message is lost or duplicated.
func TestPaymentsWhileNodesLeave(t *testing.T) {
	t.Parallel()
	nodes := openCluster(t, 3, testservice.Postgres(t).URL(), purses())
	var leaving sync.WaitGroup
	leaving.Go(func() {
		for i := range purseCount { // wait until every purse has started
			for p := (purse{}); p.Payments == 0; {
				var err error
				if p, err = purseGet.Call(t.Context(), nodes[0], purseKey(i), struct{}{}); err != nil {
					t.Error(err)
					return
				}
			}
		}
		if err := nodes[2].Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	payAround(t, nodes[:2])
	leaving.Wait()
	awaitPayments(t, nodes[0])
}

// TestHotReceiver makes many grains send messages to one grain at the same time. The receiving
// grain must receive all messages, in each sender's order, and reply to each message.
func TestHotReceiver(t *testing.T) {
	t.Parallel()
	const senders, each = 50, 100
	type question struct {
		From string
		N    int
	}
	type state struct {
		Asked    map[string]int // the number of each sender's last question
		Answered int
	}
	ask, answer := grains.Write[question, int]("Hot", "Ask"), grains.Write[int, int]("Hot", "Answer")
	begin, look := grains.Write[int, int]("Hot", "Begin"), grains.Read[struct{}, state]("Hot", "Look")
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), Kinds: []*grains.Kind{grains.New("Hot",
		grains.OnWrite(ask, func(s *state, t *grains.Turn, q question) (int, error) {
			if s.Asked == nil {
				s.Asked = make(map[string]int)
			}
			s.Asked[q.From]++
			if s.Asked[q.From] == q.N {
				answer.Send(t, q.From, 1)
			}
			return 0, nil
		}),
		grains.OnWrite(answer, func(s *state, _ *grains.Turn, n int) (int, error) { s.Answered += n; return 0, nil }),
		grains.OnWrite(begin, func(_ *state, t *grains.Turn, n int) (int, error) {
			for i := range n {
				ask.Send(t, "hot", question{t.Key(), i + 1})
			}
			return n, nil
		}),
		grains.OnRead(look, func(s *state, _ *grains.View, _ struct{}) (state, error) { return *s, nil }))}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
	var all sync.WaitGroup
	for i := range senders {
		all.Go(func() {
			key := fmt.Sprint("sender-", i)
			if _, err := begin.Call(t.Context(), node, key, each); err != nil {
				t.Error(err)
			}
			await(t, func() bool {
				s, err := look.Call(t.Context(), node, key, struct{}{})
				if err != nil {
					t.Error(err)
				}
				return err != nil || s.Answered == each
			})
		})
	}
	all.Wait()
}

// TestMessagesWaitForTheirKind sends messages to a kind that no node serves. The messages must
// wait, and arrive once a node serves the kind. The messages must also arrive if the kind is
// stored under a different name.
func TestMessagesWaitForTheirKind(t *testing.T) {
	t.Parallel()
	type order struct{ Cents int64 }
	buy := grains.Write[int64, struct{}]("Shop", "Buy")
	sell := grains.Write[int64, int64]("Store", "Sell")
	shop := grains.New("Shop", grains.OnWrite(buy, func(_ *order, t *grains.Turn, cents int64) (struct{}, error) {
		for i := range 5 {
			sell.Send(t, fmt.Sprint("store-", i), cents)
		}
		return struct{}{}, nil
	}))
	store := func() *grains.Kind {
		return grains.New("Store", grains.OnWrite(sell, func(o *order, _ *grains.Turn, cents int64) (int64, error) {
			o.Cents += cents
			return o.Cents, nil
		}))
	}
	for name, later := range map[string]*grains.Kind{"new": store(), "renamed": store().StoredAs("Stall")} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := quern.Config{DataDir: t.TempDir(), Kinds: []*grains.Kind{shop}}
			node, err := quern.Open(t.Context(), config)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := buy.Call(t.Context(), node, "corner", 7); err != nil {
				t.Fatal(err)
			}
			if err := node.Close(context.WithoutCancel(t.Context())); err != nil {
				t.Fatal(err)
			}
			config.Kinds = append(config.Kinds, later)
			if node, err = quern.Open(t.Context(), config); err != nil {
				t.Fatal(err)
			}
			defer func() { _ = node.Close(context.WithoutCancel(t.Context())) }()
			look := time.NewTicker(20 * time.Millisecond)
			defer look.Stop()
			for i := 0; i < 5; <-look.C {
				sold, err := sell.Call(t.Context(), node, fmt.Sprint("store-", i), 0)
				if err != nil || sold > 7 {
					t.Fatalf("%d, %v", sold, err)
				}
				if sold == 7 {
					i++
				}
			}
		})
	}
}
