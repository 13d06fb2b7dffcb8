//go:build system || long

package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/manycores"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/test/rig/tier"
	program "github.com/quern-io/quern/serve"
)

const (
	// payerRole is the role of a client process that pays into purses and accounts.
	payerRole = "payer"
	// bankRole is the role of a node that runs the kinds in this file.
	bankRole = "bank"
)

// A purse is a kind whose state is a Go struct. A purse's coins always add up to the purse's
// balance in cents, so a partially written state is detectable.
type purse struct {
	Cents int64
	Coins map[string]int64
}

const noFunds = failure.Refusal("NO_FUNDS")

var (
	putIn   = grains.Write[int64, int64]("Purse", "PutIn")
	takeOut = grains.Write[int64, int64]("Purse", "TakeOut")
	look    = grains.Read[struct{}, purse]("Purse", "Look")
)

func (p *purse) PutIn(t *grains.Turn, cents int64) (int64, error) {
	if p.Coins == nil {
		p.Coins = make(map[string]int64)
	}
	p.Cents += cents
	p.Coins[fmt.Sprint(t.Now().UnixMilli()%10)] += cents
	return p.Cents, nil
}

func (p *purse) TakeOut(t *grains.Turn, cents int64) (int64, error) {
	left, err := p.PutIn(t, -cents)
	if left < 0 { // the refusal rolls the change back
		return 0, noFunds.Refuse("%d cents are missing", -left).With("missing", fmt.Sprint(-left))
	}
	return left, err
}

func (p *purse) Look(*grains.View, struct{}) (purse, error) { return *p, nil }

// accounts is a kind whose state is a protobuf message. The methods that the type inherits from
// the embedded interface are never called.
type accounts struct{ bankv1.AccountGrain }

func (accounts) Deposit(a *bankv1.AccountState, _ *grains.Turn, in *bankv1.DepositRequest) (*bankv1.Balance, error) {
	a.Cents += int64(in.GetCents())
	return &bankv1.Balance{Cents: a.GetCents()}, nil
}

func (accounts) Withdraw(a *bankv1.AccountState, _ *grains.Turn, in *bankv1.WithdrawRequest) (*bankv1.Balance, error) {
	a.Cents -= int64(in.GetCents())
	if a.GetCents() < 0 {
		return nil, noFunds.Refuse("%d cents are missing", -a.GetCents()).With("missing", fmt.Sprint(-a.GetCents()))
	}
	return &bankv1.Balance{Cents: a.GetCents()}, nil
}

func (accounts) Get(a *bankv1.AccountState, _ *grains.View, _ *bankv1.GetRequest) (*bankv1.Balance, error) {
	return &bankv1.Balance{Cents: a.GetCents()}, nil
}

// bankMain is the node's main function.
func bankMain() {
	manycores.Force()
	program.Main(bankv1.NewAccountKind(accounts{}), grains.New("Purse",
		grains.OnWrite(putIn, (*purse).PutIn), grains.OnWrite(takeOut, (*purse).TakeOut), grains.OnRead(look, (*purse).Look)), wallets())
}

// serveBank starts this test binary as a node, which is killed when the test ends.
func serveBank(t *testing.T, data string, args ...string) *nodeproc.Process {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], append([]string{"--data", data, "--http", "127.0.0.1:0"}, args...)...)
	cmd.Env = append(os.Environ(), roleEnv+"="+bankRole)
	return run(t, data, cmd)
}

// ofPurse reports whether a key belongs to a purse rather than an account.
func ofPurse(key string) bool { return key[len(key)-1]%2 == 0 }

// pay adds delta to a purse or an account. A negative delta is a withdrawal.
func pay(ctx context.Context, c *client.Client, key, id string, delta int64) (int64, error) {
	switch account := bankv1.AccountAt(c, key).IdempotencyKey(id); {
	case ofPurse(key) && delta < 0:
		return takeOut.IdempotencyKey(id).Call(ctx, c, key, -delta)
	case ofPurse(key):
		return putIn.IdempotencyKey(id).Call(ctx, c, key, delta)
	case delta < 0:
		balance, err := account.Withdraw(ctx, &bankv1.WithdrawRequest{Cents: uint32(-delta)})
		return balance.GetCents(), err
	default:
		balance, err := account.Deposit(ctx, &bankv1.DepositRequest{Cents: uint32(delta)})
		return balance.GetCents(), err
	}
}

func readCents(c *client.Client) reading {
	return func(ctx context.Context, key string) (int64, error) {
		if !ofPurse(key) {
			balance, err := bankv1.AccountAt(c, key).Get(ctx, nil)
			return balance.GetCents(), err
		}
		p, err := look.Call(ctx, c, key, struct{}{})
		sum := int64(0)
		for _, cents := range p.Coins {
			sum += cents
		}
		if sum != p.Cents {
			return 0, fmt.Errorf("TORN: %s has %d cents in its coins, and says %d", key, sum, p.Cents)
		}
		return p.Cents, err
	}
}

// TestKillKinds repeatedly kills a node with user-defined kinds, and sometimes the node's
// PostgreSQL server, while client processes make payments. Every acknowledged payment must be
// applied exactly once. A payment with an idempotency key must always get the same result, even if
// that result is a refusal. The node commits on the parallel paths.
func TestKillKinds(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"embedded", "postgres"} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			killKinds(t, store)
		})
	}
}

func killKinds(t *testing.T, store string) { //nolint:thelper // this is the body of the test
	kills := 4
	if store == "postgres" {
		kills = 2 // fewer kills, because each start first waits for any work that the killed node left behind
	}
	kills *= tier.Size(1, 12)
	chance := chance(t)
	data, args := dataFolder(t), []string{"--listen", addr(t), "--shards", "16"}
	restart := func() error { return nil }
	if store == "postgres" {
		server := testservice.Postgres(t)
		args = append(args, "--store", server.URL())
		restart = func() error { return errors.Join(server.Kill(), server.Start(t.Context())) }
	}
	node := serveBank(t, data, args...)
	ready(t, node)
	payers := startAs(t, payerRole, 2, args[1], chance)
	c := dial(t, args[1])
	orders := startOrders(t, chance.Uint64(), c, dial(t, args[1]))
	for kill := range kills {
		manycores.Await(t, store, node.PID(), node.Stderr)
		payers.wait(1 + chance.Int64N(300))
		if kill%4 == 1 {
			if err := restart(); err != nil {
				t.Fatal(err)
			}
		}
		node.Kill()
		node = serveBank(t, data, args...)
		ready(t, node)
	}
	payers.wait(1)
	orders.finish(t, c)
	acked, unknown := checkTallysBy(t, readCents(c), payers.finish())
	t.Logf("%d kills: %d payments acknowledged, sum %d, unknown %d; %d orders, %d of them refused",
		kills, payers.acks.Load(), acked, unknown, len(orders.answers[0]), orders.refused)
	stop(t, node)
}

// orders sends orders, which are payments with idempotency keys. Two clients send each order,
// and retry the order until they get a result.
type orders struct {
	seed    uint64
	done    chan struct{}
	group   sync.WaitGroup
	answers [2][]string // by client and order number
	refused int
}

func startOrders(t *testing.T, seed uint64, clients ...*client.Client) *orders {
	t.Helper()
	o := &orders{seed: seed, done: make(chan struct{})}
	for i, c := range clients {
		o.group.Go(func() {
			for len(o.answers[i]) < leastOrders || !o.over() {
				o.answers[i] = append(o.answers[i], o.give(t, c, len(o.answers[i])))
			}
		})
	}
	return o
}

// leastOrders is large enough that some orders are refused with any seed.
const leastOrders = 60

func (o *orders) over() bool {
	select {
	case <-o.done:
		return true
	default:
		return false
	}
}

// order returns an order's key and amount. There are only a few keys, with low balances, so
// many orders are refused.
func (o *orders) order(number int) (key string, delta int64) {
	chance := rand.New(rand.NewPCG(o.seed, uint64(number)))
	return fmt.Sprintf("order:%d", chance.IntN(4)), chance.Int64N(41) - 20
}

// give retries an order until the node replies, and returns the result.
func (o *orders) give(t *testing.T, c *client.Client, number int) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	key, delta := o.order(number)
	for {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		value, err := pay(attempt, c, key, fmt.Sprintf("order-%d", number), delta)
		cancel()
		var f *failure.Error
		switch {
		case err == nil:
			return fmt.Sprint(value)
		case errors.Is(err, noFunds) && errors.As(err, &f):
			return fmt.Sprint(f.Message, f.Details())
		case ctx.Err() != nil, !errors.As(err, &f), !f.Retryable() && f.Outcome() == failure.NotDone:
			t.Errorf("order %d: %v", number, err)
			return err.Error()
		}
		pause(ctx)
	}
}

// finish stops the orders, sends every order once more, and checks the results and the balances.
func (o *orders) finish(t *testing.T, c *client.Client) {
	t.Helper()
	close(o.done)
	o.group.Wait()
	want := make(map[string]int64)
	for number := range max(len(o.answers[0]), len(o.answers[1])) {
		last := o.give(t, c, number)
		for i, answers := range o.answers {
			if number < len(answers) && answers[number] != last {
				t.Errorf("order %d: client %d was told %q, and later %q", number, i, answers[number], last)
			}
		}
		if key, delta := o.order(number); strings.Contains(last, "missing") {
			o.refused++
		} else {
			want[key] += delta
		}
	}
	if o.refused == 0 || len(want) == 0 {
		t.Errorf("%d orders were refused, and %d keys were paid to: that shows nothing", o.refused, len(want))
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for key, sum := range want {
		if got := readBy(ctx, t, readCents(c), key); got != sum {
			t.Errorf("%s has %d cents, its orders make %d", key, got, sum)
		}
	}
}
