//go:build long

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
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
	transfers  bool
	choose     func(chance *rand.Rand) (from, to int)
}

var bankLoads = []bankLoad{
	{"deposits", "deposits, 1,000 accounts", false, func(chance *rand.Rand) (int, int) { return -1, chance.IntN(bankAccounts) }},
	{"hot-deposits", "deposits, one account", false, func(*rand.Rand) (int, int) { return -1, hotAccount }},
	{"transfers", "transfers, 1,000 accounts", true, func(chance *rand.Rand) (int, int) {
		from := chance.IntN(bankAccounts)
		return from, (from + 1 + chance.IntN(bankAccounts-1)) % bankAccounts
	}},
	{"hot-transfers", "transfers to one account", true, func(chance *rand.Rand) (int, int) { return 1 + chance.IntN(bankAccounts-1), hotAccount }},
}

// auditedBank is a bank together with the balances that it must have.
type auditedBank struct {
	bank

	name     string
	accounts []string
	want     [bankAccounts]atomic.Int64
	// depositsOnly is set for a bank without transfers, and ignoresIDs for one that would apply a retry again.
	depositsOnly, ignoresIDs bool
}

// open funds the accounts of a bank. Banks that share a server need different prefixes.
func (b *auditedBank) open(t *testing.T, prefix string) {
	t.Helper()
	b.accounts = Keys(prefix, bankAccounts)
	b.eachAccount(t, func(i int, account string) error {
		b.want[i].Store(openingCents)
		return b.deposit(t.Context(), "open-"+account, account, openingCents)
	})
	if !b.ignoresIDs { // a retry may fail, but the balances show that it is not applied
		_ = b.deposit(t.Context(), "open-"+b.accounts[0], b.accounts[0], openingCents)
	}
}

// audit checks all balances.
func (b *auditedBank) audit(t *testing.T) {
	t.Helper()
	b.eachAccount(t, func(i int, account string) error {
		got, err := b.balance(t.Context(), account)
		if want := b.want[i].Load(); err == nil && got != want {
			return fmt.Errorf("it has %d cents, want %d", got, want)
		}
		return err
	})
}

// eachAccount visits all accounts, several at a time.
func (b *auditedBank) eachAccount(t *testing.T, visit func(i int, account string) error) {
	t.Helper()
	var callers sync.WaitGroup
	for first := range overLoopback {
		callers.Go(func() {
			for i := first; i < bankAccounts; i += overLoopback {
				if err := visit(i, b.accounts[i]); err != nil {
					t.Errorf("%s: %s: %v", b.name, b.accounts[i], err)
					return
				}
			}
		})
	}
	callers.Wait()
}

// under returns the bank as a contender with 64 callers. Each run appends the disk's flushes per write to a list.
func (b *auditedBank) under(l bankLoad, flushes *[]float64) Contender {
	return Contender{b.name, func(ctx context.Context, d time.Duration) (float64, error) {
		var writes atomic.Int64
		before := diskFlushes()
		defer func() { *flushes = append(*flushes, float64(diskFlushes()-before)/float64(writes.Load())) }()
		return loop(overLoopback, d, func(chance *rand.Rand, _ int) func() (int, error) {
			return func() (int, error) {
				id := strconv.FormatUint(chance.Uint64(), 36)
				from, to := l.choose(chance)
				writes.Add(1)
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

// diskFlushes returns the number of cache flushes that the machine's disks have completed. Each sync causes one,
// unless it shares the flush of a concurrent sync. The result is 0 on systems other than Linux.
func diskFlushes() (sum int) {
	const flushField = 15 // see Linux's Documentation/block/stat.rst
	disks, _ := filepath.Glob("/sys/block/*/stat")
	for _, name := range disks {
		stat, _ := os.ReadFile(name)
		if fields := strings.Fields(string(stat)); len(fields) > flushField {
			n, _ := strconv.Atoi(fields[flushField])
			sum += n
		}
	}
	return sum
}

// quernBank is a node or a cluster that serves the bank's kind.
type quernBank struct {
	client *client.Client
	nodes  []*nodeproc.Process
}

// startBankNode starts a single node.
func startBankNode(t *testing.T, store string) quernBank {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	node := serve(t, self, t.TempDir(), "--store", store)
	return quernBank{connect(t, addrOf(t, node), client.Options{}), []*nodeproc.Process{node}}
}

// startBankCluster starts three nodes, under a name of their own in Consul.
func startBankCluster(t *testing.T, consul, store, placement string) (b quernBank) {
	t.Helper()
	b.client, b.nodes = loopback.startCluster(t, consul, store, placement)
	return b
}

// overHTTP spreads the connections over all nodes, as a load balancer would.
func (b quernBank) overHTTP(t *testing.T) httpBank {
	t.Helper()
	var addrs []string
	for _, node := range b.nodes {
		at, err := node.Ready(t.Context())
		must(t, err)
		addrs = append(addrs, at.HTTP)
	}
	return newHTTPBank(t, quernRoutes, addrs...)
}

// startBanks starts all systems. The first is the one that the others are compared with.
func startBanks(t *testing.T) []*auditedBank {
	t.Helper()
	restateName, restate := startRestate(t)
	workerdName, workerd := startWorkerd(t)
	postgres, newSchema := startPostgres(t)
	direct, err := openSQLBank(t.Context(), newSchema("direct"), true)
	must(t, err)
	t.Cleanup(direct.pool.Close)
	consul := testservice.Consul(t, consulproc.Options{}).Addr()
	one := startBankNode(t, quern.StoreEmbedded)
	three := startBankCluster(t, consul, quern.StoreReplicated, quern.PlacementSpread)
	onLeader := startBankCluster(t, consul, quern.StoreReplicated, quern.PlacementLeader)
	onPostgres := startBankCluster(t, consul, testservice.Postgres(t, defaultBuffers).URL(), quern.PlacementSpread)
	banks := []*auditedBank{
		{name: postgres + ", tuned", bank: startBank(t, tunedSQL, newSchema("tuned"))},
		{name: postgres + ", plain", bank: startBank(t, plainSQL, newSchema("plain"))},
		{name: workerdName, bank: workerd},
		{name: restateName, bank: restate},
		{name: "Quern, one node", bank: one.overHTTP(t)},
		{name: "Quern, one node, in batches", bank: inBatches(t, one.overHTTP(t)), depositsOnly: true},
		{name: "Quern, three replicated nodes", bank: three.overHTTP(t)},
		{name: "Quern, three replicated nodes, all shards on the leader", bank: onLeader.overHTTP(t)},
		{name: "Quern, three nodes on " + postgres, bank: onPostgres.overHTTP(t)},
		{name: "Go client: " + postgres + ", tuned", bank: direct},
		{name: "Go client: Quern, one node", bank: grainBank{one.client}},
		{name: "Go client: Quern, three replicated nodes", bank: grainBank{three.client}},
		{name: "Go client: Quern, three replicated nodes, all shards on the leader", bank: grainBank{onLeader.client}},
		{name: "not durable: Proto.Actor's cluster", bank: startBank(t, protoActor, ""), depositsOnly: true, ignoresIDs: true},
		{name: "not durable: Quern, memory store", bank: startBankNode(t, quern.StoreMemory).overHTTP(t)},
	}
	for i, b := range banks {
		b.open(t, fmt.Sprintf("bank%d-", i))
	}
	_, err = direct.pool.Exec(t.Context(), "ANALYZE") // PostgreSQL would do that only after a minute
	must(t, err)
	return banks
}

// TestCompareBank runs the same bank on Quern and on its alternatives.
func TestCompareBank(t *testing.T) {
	rounds, d := comparison(t)
	all := startBanks(t)
	figures := table{subject: "system"}
	flushesOf := make(map[string][]string)
	for _, l := range bankLoads {
		t.Run(l.name, func(t *testing.T) {
			banks := slices.DeleteFunc(slices.Clone(all), func(b *auditedBank) bool { return b.depositsOnly && l.transfers })
			contenders, flushes := make([]Contender, len(banks)), make([][]float64, len(banks))
			for i, b := range banks {
				contenders[i] = b.under(l, &flushes[i])
			}
			result, err := Compare(t.Context(), rounds, d, contenders...)
			report(t, result, err)
			for i, b := range banks {
				cell := perSecond(result.Rate(i).Median)
				if i > 0 {
					cell = result.Ratio(i, 0).cell() + ", " + cell
				}
				figures.set(b.name, "", l.load, cell)
				flushesOf[b.name] = append(flushesOf[b.name], short(spread(flushes[i][1:]).Median))
			}
		})
	}
	for _, b := range all {
		b.audit(t)
		figures.set(b.name, "", "syncs per write", strings.Join(flushesOf[b.name], ", "))
	}
	figures.publish(t)
}

// TestCompareTransactions compares transactions with plain writes to the same grains, without idempotency keys.
func TestCompareTransactions(t *testing.T) {
	const accounts = 10_000
	rounds, d := comparison(t)
	consul := testservice.Consul(t, consulproc.Options{}).Addr()
	systems := []struct {
		name string
		to   *client.Client
	}{
		{"one node", startBankNode(t, quern.StoreEmbedded).client},
		{"three replicated nodes", startBankCluster(t, consul, quern.StoreReplicated, quern.PlacementSpread).client},
		{"the same, all shards on the leader", startBankCluster(t, consul, quern.StoreReplicated, quern.PlacementLeader).client},
	}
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
	for _, on := range systems {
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
