package sim_test

import (
	"context"
	"fmt"
	"sync"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// jointTransfers is the workload for joints. Unlike the vaults of the tellers, its purses have no messages or slow
// handlers, and use entries only if the cache can keep them. So a transaction within a node needs no holds.
type jointTransfers struct {
	world *world
	// Each round has its own keys, because a restore undoes transfers.
	rounds int

	mu   sync.Mutex // guards want
	want balances   // after the acknowledged transfers of this round
}

const (
	purses = 8
	// purseFloor is the lowest balance.
	purseFloor = -40
	// transfersInARow keeps a joint in flight for much of the time.
	transfersInARow = 4
)

type balances [purses]int64

type purse struct {
	Balance int64
	// Stamps is a copy of the table purseStamps.
	Stamps [4]int64
}

var (
	addToPurse = grains.Write[int64, int64]("Purse", "Add")
	readPurse  = grains.Read[none, int64]("Purse", "Read")
	// stampPurse counts a stamp in an entry. If that entry is out of date, money disappears.
	stampPurse = grains.Write[int, none]("Purse", "Stamp")

	purseStamps = grains.NewTable[int, int64]("Purse", "stamps")
)

func purseKind() *grains.Kind {
	return grains.New("Purse",
		grains.OnWrite(addToPurse, func(p *purse, _ *grains.Turn, amount int64) (int64, error) {
			p.Balance += amount
			if p.Balance < purseFloor {
				return 0, errOverdrawn
			}
			return p.Balance, nil
		}),
		grains.OnWrite(stampPurse, func(p *purse, t *grains.Turn, id int) (none, error) {
			key := id % len(p.Stamps)
			count, _ := purseStamps.Get(t, key)
			p.Balance += count - p.Stamps[key]
			p.Stamps[key]++
			purseStamps.Put(t, key, count+1)
			return none{}, nil
		}),
		grains.OnRead(readPurse, func(p *purse, _ *grains.View, _ none) (int64, error) { return p.Balance, nil }),
	).Keeps(purseStamps)
}

func purseKey(round, n int) string { return fmt.Sprint("purse-", round, "-", n) }

func (l *jointTransfers) begin() int {
	l.rounds++
	l.want = balances{}
	return 3
}

func (l *jointTransfers) operate(k *worker) {
	if k.oneIn(8) {
		k.try(func(ctx context.Context) error {
			_, err := l.audit(ctx, k.client, l.rounds)
			return err
		})
	}
	for range transfersInARow {
		l.transfer(k)
	}
}

// transfer pays from one purse into one or two others.
func (l *jointTransfers) transfer(k *worker) {
	order, amount := k.Perm(purses), 1+k.Int64N(15)
	from, to := order[0], order[1:oneOf(k.dice, 2, 2, 3)]
	paid := amount * int64(len(to))
	id := k.newID()
	stamps := l.world.entryCache != 1 && k.oneIn(3)
	r := k.insist(fmt.Sprint("cash-", id), func(ctx context.Context, key string) error {
		txn := handles.NewTxn(k.client, purseKey(l.rounds, to[0])).IdempotencyKey(key)
		for _, n := range to {
			addToPurse.In(txn, purseKey(l.rounds, n), amount)
		}
		addToPurse.In(txn, purseKey(l.rounds, from), -paid)
		if stamps {
			stampPurse.In(txn, purseKey(l.rounds, from), id)
			stampPurse.In(txn, purseKey(l.rounds, to[0]), id)
		}
		return txn.Commit(ctx)
	})
	l.world.checkWritable(id, r)
	if r.err != nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.want[from] -= paid
	for _, n := range to {
		l.want[n] += amount
	}
}

// audit returns the balances of a round, and checks that no money has appeared or disappeared.
func (l *jointTransfers) audit(ctx context.Context, c handles.Invoker, round int) (got balances, err error) {
	txn := handles.NewTxn(c, purseKey(round, 0))
	var replies [purses]grains.Reply[int64]
	for n := range replies {
		replies[n] = readPurse.In(txn, purseKey(round, n), none{})
	}
	if err := txn.Commit(ctx); err != nil {
		return got, err
	}
	var sum int64
	for n, reply := range replies {
		got[n], _ = reply.Value()
		sum += got[n]
	}
	if sum != 0 {
		l.world.violate("the purses of round %d add up to %d: %v", round, sum, got)
	}
	return got, nil
}

// auditAll audits all rounds, and returns the balances of the last.
func (l *jointTransfers) auditAll(ctx context.Context, c handles.Invoker) (last balances, err error) {
	for round := 1; round <= l.rounds && err == nil; round++ {
		last, err = l.audit(ctx, c, round)
	}
	return last, err
}

func (l *jointTransfers) check(c *client.Client) bool {
	return l.world.eventually("the purses can be audited", func(ctx context.Context) error {
		got, err := l.auditAll(ctx, c)
		if err == nil && got != l.want {
			l.world.violate("the purses have %v, but the acknowledged transfers give %v", got, l.want)
		}
		return err
	})
}
