package sim_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// transactions is the workload for transactions across shards. Tellers move money among a few vaults and
// counters, while a transaction that only reads audits the total. Each deposit also books a line in a table
// and sends a receipt, so the audit and the final check notice a part that is lost or applied twice.
type transactions struct {
	world *world

	// Each round has its own keys, because a restore undoes transfers. The audits of later rounds also cover
	// the earlier ones.
	rounds    int
	transfers atomic.Int64 // acknowledged in this round

	mu      sync.Mutex     // guards results
	results map[int]result // of the transfers of all rounds, by ID
}

func newTransactions(w *world) *transactions {
	return &transactions{world: w, results: make(map[int]result)}
}

const (
	vaults = 5
	// The keys of some counters follow those of the vaults. The first takes the fees.
	vaultCounters = 4
	// vaultFloor is the lowest balance.
	vaultFloor = -20

	errOverdrawn = failure.Refusal("OVERDRAWN")
)

type vault struct {
	Balance  int64
	Deposits int64
	Receipts int64
}

// posting has a negative amount if it is a withdrawal.
type posting struct {
	Amount int64
	Line   int
	Notify string
}

var (
	depositInVault = grains.Write[posting, none]("Safe", "Deposit")
	vaultReceipt   = grains.Write[none, none]("Safe", "Receipt")
	inspectVault   = grains.Write[time.Duration, none]("Safe", "Inspect")
	readVault      = grains.Read[none, vault]("Safe", "Read")
	vaultLines     = grains.NewTable[int, int64]("Safe", "lines")
)

func vaultKind() *grains.Kind {
	return grains.New("Safe",
		grains.OnWrite(depositInVault, func(v *vault, t *grains.Turn, in posting) (none, error) {
			v.Balance += in.Amount
			if v.Balance < vaultFloor {
				return none{}, errOverdrawn
			}
			sum, _ := vaultLines.Get(t, in.Line)
			vaultLines.Put(t, in.Line, sum+in.Amount)
			if in.Notify != "" {
				v.Deposits++
				vaultReceipt.Send(t, in.Notify, none{})
			}
			return none{}, nil
		}),
		grains.OnWrite(vaultReceipt, func(v *vault, _ *grains.Turn, _ none) (none, error) {
			v.Receipts++
			return none{}, nil
		}),
		grains.OnWrite(inspectVault, func(_ *vault, _ *grains.SlowTurn, d time.Duration) (none, error) {
			pass(d)
			return none{}, nil
		}),
		grains.OnRead(readVault, func(v *vault, t *grains.View, _ none) (vault, error) {
			rest := v.Balance
			for _, sum := range vaultLines.All(t) {
				rest -= sum
			}
			if rest != 0 {
				return *v, failure.Refusal("LINES_DIFFER")
			}
			return *v, nil
		})).Keeps(vaultLines)
}

func vaultKey(round, n int) string { return fmt.Sprint("vault-", round, "-", n) }

func (l *transactions) begin() int {
	l.rounds++
	l.transfers.Store(0)
	return 3
}

func (l *transactions) operate(k *worker) {
	switch k.IntN(8) {
	case 0:
		k.try(func(ctx context.Context) error {
			_, err := l.audit(ctx, k.client, 1+k.IntN(l.rounds))
			return err
		})
	case 1:
		k.try(func(ctx context.Context) error {
			_, err := inspectVault.Call(ctx, k.client, vaultKey(l.rounds, k.IntN(vaults)), k.upTo(400*time.Millisecond))
			return err
		})
	default:
		l.transfer(k)
	}
	k.try(func(ctx context.Context) error { return l.shift(ctx, k) })
}

// shift moves money between two counters. They are never busy and have no entries, so it needs no holds if one node
// has both.
func (l *transactions) shift(ctx context.Context, k *worker) error {
	order, amount := k.Perm(vaultCounters), 1+k.Int64N(15)
	from, to := vaultKey(l.rounds, vaults+order[0]), vaultKey(l.rounds, vaults+order[1])
	txn := handles.NewTxn(k.client, from)
	txn.CounterAdd(from, -amount)
	txn.CounterAdd(to, amount)
	return txn.Commit(ctx)
}

// transfer moves money between two vaults, and pays a fee into the counter.
func (l *transactions) transfer(k *worker) {
	order, amount, line := k.Perm(vaults), 1+k.Int64N(15), k.IntN(6)
	from, to, home := vaultKey(l.rounds, order[0]), vaultKey(l.rounds, order[1]), vaultKey(l.rounds, order[k.IntN(3)])
	fee := k.Int64N(3) - 1
	id := k.newID()
	r := k.insist(fmt.Sprint("transfer-", id), func(ctx context.Context, key string) error {
		txn := handles.NewTxn(k.client, home).IdempotencyKey(key)
		depositInVault.In(txn, to, posting{amount, line, from})
		depositInVault.In(txn, from, posting{Amount: -amount - fee, Line: line})
		txn.CounterAdd(vaultKey(l.rounds, vaults), fee)
		return txn.Commit(ctx)
	})
	if r.err == nil {
		l.transfers.Add(1)
		l.world.take(movedMoney)
	}
	l.world.checkWritable(id, r)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.results[id] = r
}

// audit returns the sum of a round's vaults, and checks that no money has appeared or disappeared.
func (l *transactions) audit(ctx context.Context, c handles.Invoker, round int) (sum vault, err error) {
	txn := handles.NewTxn(c, vaultKey(round, 0))
	var counters [vaultCounters]handles.CounterAnswer
	for n := range counters {
		counters[n] = txn.CounterGet(vaultKey(round, vaults+n))
	}
	var replies [vaults]grains.Reply[vault]
	for n := range replies {
		replies[n] = readVault.In(txn, vaultKey(round, n), none{})
	}
	if err := txn.Commit(ctx); err != nil {
		if errors.Is(err, failure.Refused) {
			l.world.violate("an audit of round %d has failed: %v", round, err)
		}
		return sum, err
	}
	for _, counter := range counters {
		value, _ := counter.Value()
		sum.Balance += value
	}
	for _, reply := range replies {
		v, _ := reply.Value()
		sum = vault{sum.Balance + v.Balance, sum.Deposits + v.Deposits, sum.Receipts + v.Receipts}
	}
	if sum.Balance != 0 || sum.Receipts > sum.Deposits {
		l.world.violate("the vaults of round %d add up to %+v", round, sum)
	}
	return sum, nil
}

func (l *transactions) check(c *client.Client) bool {
	return l.world.eventually("every deposit has its receipt", func(ctx context.Context) error {
		for round := 1; round <= l.rounds; round++ {
			switch sum, err := l.audit(ctx, c, round); {
			case err != nil:
				return err
			case round == l.rounds && sum.Deposits != l.transfers.Load():
				l.world.violate("%d transfers were acknowledged, but %d were applied", l.transfers.Load(), sum.Deposits)
			case sum.Receipts != sum.Deposits:
				return fmt.Errorf("round %d adds up to %+v", round, sum)
			}
		}
		return nil
	})
}
