//go:build long

package peers

import (
	"context"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const (
	bankAccounts = 1000
	openingCents = 1 << 40
	hotAccount   = 0
)

// bankLoad is one sort of write. It chooses the indexes of the accounts; from is negative for a deposit.
type bankLoad struct {
	name, load string
	choose     func(chance *rand.Rand) (from, to int)
}

var bankLoads = []bankLoad{
	{"deposits", "deposits, 1,000 accounts", func(chance *rand.Rand) (int, int) { return -1, chance.IntN(bankAccounts) }},
	{"hot-deposits", "deposits, one account", func(*rand.Rand) (int, int) { return -1, hotAccount }},
	{"transfers", "transfers, 1,000 accounts", func(chance *rand.Rand) (int, int) {
		from := chance.IntN(bankAccounts)
		return from, (from + 1 + chance.IntN(bankAccounts-1)) % bankAccounts
	}},
	{"hot-transfers", "transfers to one account", func(chance *rand.Rand) (int, int) { return 1 + chance.IntN(bankAccounts-1), hotAccount }},
}

// auditedBank is a bank together with the balances that it must have.
type auditedBank struct {
	bank

	name     string
	accounts []string
	want     [bankAccounts]atomic.Int64
}

// openAccounts funds the accounts of a bank, and compares their balances when the test ends.
func openAccounts(t *testing.T, name string, of bank) *auditedBank {
	t.Helper()
	b := &auditedBank{bank: of, name: name, accounts: Keys("account", bankAccounts)}
	for i, account := range b.accounts {
		must(t, b.deposit(t.Context(), "open "+account, account, openingCents))
		b.want[i].Store(openingCents)
	}
	t.Cleanup(func() {
		for i, account := range b.accounts {
			if got, err := b.balance(context.WithoutCancel(t.Context()), account); err != nil || got != b.want[i].Load() {
				t.Fatalf("%s: %s has %d cents, want %d: %v", name, account, got, b.want[i].Load(), err)
			}
		}
	})
	return b
}

// under returns the bank as a contender with 64 callers.
func (b *auditedBank) under(l bankLoad) Contender {
	return Contender{b.name, func(ctx context.Context, d time.Duration) (float64, error) {
		return loop(overLoopback, d, func(chance *rand.Rand, _ int) func() (int, error) {
			return func() (int, error) {
				id := strconv.FormatUint(chance.Uint64(), 36)
				from, to := l.choose(chance)
				b.want[to].Add(1)
				if from < 0 {
					return 1, b.deposit(ctx, id, b.accounts[to], 1)
				}
				b.want[from].Add(-1)
				return 1, b.transfer(ctx, id, b.accounts[from], b.accounts[to], 1)
			}
		})
	}}
}

// startBanks starts a node with the embedded store, and a cluster of three with the replicated store.
func startBanks(t *testing.T) (one, three *client.Client) {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	one = connect(t, startQuern(t, self, t.TempDir(), quern.StoreEmbedded), client.Options{})
	three, _ = threeNodes(t, self, testservice.Consul(t, consulproc.Options{}).Addr(), "a", quern.StoreReplicated)
	return one, three
}

// TestCompareBank runs the same bank on Quern and on PostgreSQL, each through its own Go client.
func TestCompareBank(t *testing.T) {
	rounds, d := comparison(t)
	one, three := startBanks(t)
	name, tuned := startSQLBank(t)
	banks := []*auditedBank{openAccounts(t, "one node", grainBank{one}), openAccounts(t, "three replicated nodes", grainBank{three}), openAccounts(t, name, tuned)}
	var figures table
	for _, l := range bankLoads {
		t.Run(l.name, func(t *testing.T) {
			result, err := Compare(t.Context(), rounds, d, banks[0].under(l), banks[1].under(l), banks[2].under(l))
			report(t, result, err)
			figures.compare(l.load, banks[0].name, result, 0, 2)
			figures.compare(l.load, banks[1].name, result, 1, 2)
		})
	}
	figures.publish(t)
}

// TestCompareTransactions compares transactions with plain writes to the same grains, without idempotency keys.
func TestCompareTransactions(t *testing.T) {
	const accounts = 10_000
	rounds, d := comparison(t)
	one, three := startBanks(t)
	anyKey := func(chance *rand.Rand) string { return strconv.Itoa(chance.IntN(accounts)) }
	rows := []struct {
		name string
		keys func(chance *rand.Rand) []string // the first is the home
	}{
		{"plain writes", func(chance *rand.Rand) []string { return []string{anyKey(chance)} }},
		{"two grains in the home", func(chance *rand.Rand) []string {
			tag := "{" + strconv.Itoa(chance.IntN(accounts/2)) + "}"
			return []string{tag + "a", tag + "b"}
		}},
		{"two grains in two shards", func(chance *rand.Rand) []string { return []string{anyKey(chance), anyKey(chance)} }},
		{"the same, and one hot grain is the home", func(chance *rand.Rand) []string { return []string{"hot", anyKey(chance)} }},
		{"the same, and the other grain is hot", func(chance *rand.Rand) []string { return []string{anyKey(chance), "hot"} }},
		{"eight grains in any shards", func(chance *rand.Rand) (keys []string) {
			for range 8 {
				keys = append(keys, anyKey(chance))
			}
			return keys
		}},
	}
	var figures table
	for _, on := range []struct {
		name string
		to   *client.Client
	}{{"one node", one}, {"three replicated nodes", three}} {
		var contenders []Contender
		for _, row := range rows {
			contenders = append(contenders, Contender{row.name, func(ctx context.Context, d time.Duration) (float64, error) {
				return loop(overLoopback, d, func(chance *rand.Rand, _ int) func() (int, error) {
					return func() (int, error) { return 1, addToAll(ctx, on.to, row.keys(chance)) }
				})
			}})
		}
		result, err := Compare(t.Context(), rounds, d, contenders...)
		report(t, result, err)
		for i := 1; i < len(rows); i++ {
			figures.compare(rows[i].name, on.name, result, i, 0)
		}
	}
	figures.publish(t)
}

// addToAll adds to one account with a plain call, or to several with a transaction.
func addToAll(ctx context.Context, to handles.Invoker, keys []string) error {
	if len(keys) == 1 {
		_, err := addCents.Call(ctx, to, keys[0], 1)
		return err
	}
	txn := handles.NewTxn(to, keys[0])
	for _, key := range keys {
		addCents.In(txn, key, 1)
	}
	return txn.Commit(ctx)
}
