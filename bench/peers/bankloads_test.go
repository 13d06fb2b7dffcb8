//go:build long && linux

package peers

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

const (
	bankAccounts = 1000
	hotAccount   = 0
	outside      = -1 // the source of a deposit

	// Each account is opened with several deposits, because Quern reads the store for a grain's first
	// idempotency keys. Only later ones show the cost of an account that is in use.
	openingDeposits = 4
	openingCents    = 1 << 40
)

// A bankLoad chooses the accounts of a write, as indexes below n.
type bankLoad func(chance *rand.Rand, n int) (from, to int)

func deposits(chance *rand.Rand, n int) (from, to int) { return outside, chance.IntN(n) }

func transfers(chance *rand.Rand, n int) (from, to int) {
	from = chance.IntN(n)
	return from, otherThan(from, chance, n)
}

func depositsToOne(*rand.Rand, int) (from, to int) { return outside, hotAccount }

func transfersToOne(chance *rand.Rand, n int) (from, to int) {
	return otherThan(hotAccount, chance, n), hotAccount
}

func transfersFromOne(chance *rand.Rand, n int) (from, to int) {
	return hotAccount, otherThan(hotAccount, chance, n)
}

func otherThan(account int, chance *rand.Rand, n int) int {
	return (account + 1 + chance.IntN(n-1)) % n
}

const (
	goDeposits   = "deposits, Go client"
	httpDeposits = "deposits, HTTP"
	goTransfers  = "transfers, Go client"
)

func measureDeposits(t *trial) {
	b := t.openBanks()
	t.compareBanks(goDeposits, deposits, b.allStores)
	t.compareBanks("deposits, gRPC", deposits, b.overGRPC)
	t.compareBanks(httpDeposits, deposits, b.overHTTP)
	t.compareBanks("deposits to one account, Go client", depositsToOne, b.overGo)
	t.audit(slices.Concat(b.allStores, b.overGRPC, b.overHTTP))
}

func measureTransfers(t *trial) {
	b := t.openBanks()
	t.compareBanks(goTransfers, transfers, b.allStores)
	t.compareBanks("transfers, gRPC", transfers, b.overGRPC)
	t.compareBanks("transfers, HTTP", transfers, b.overHTTP)
	t.compareBanks("transfers to one account, Go client", transfersToOne, b.overGo)
	t.compareBanks("transfers from one account, Go client", transfersFromOne, b.overGo)
	t.audit(slices.Concat(b.allStores, b.overGRPC, b.overHTTP))
}

// bankSets has PostgreSQL and the deployments of Quern for each way to call them. The set allStores is overGo with a
// cluster on PostgreSQL.
type bankSets struct{ overGo, allStores, overGRPC, overHTTP []*auditedBank }

// openBanks pairs each way to call Quern with the same way to call PostgreSQL.
//
//   - Go client: all callers share one client of Quern, or one pool of pgx, with one round trip for a write.
//   - gRPC: grpc-go makes unary calls with protobuf messages, on one connection to each node.
//   - HTTP: the callers post JSON over HTTP/1.1, on 64 connections that are spread over the nodes.
//
// For PostgreSQL, gRPC and HTTP go to a Go service that uses pgx.
func (t *trial) openBanks() bankSets {
	server := t.startPostgres()
	pool := t.pool(server)
	t.execute(pool, bankSchema)
	grpcAddr, httpAddr := freeport.Addr(t), freeport.Addr(t)
	process := t.start(t.self(serviceRole, server.poolURL(), grpcAddr, httpAddr), "")
	service := server.with(figures.CPUOf(process.PID()))
	web := t.overHTTP(ownRoutes, httpAddr)
	t.awaitBank(process, web)

	overGo := []*auditedBank{t.openBank(server.system, "go", sqlBank{pool})}
	overGRPC := []*auditedBank{t.openBank(service, "grpc", t.overGRPC(grpcAddr))}
	overHTTP := []*auditedBank{t.openBank(service, "http", web)}
	t.execute(pool, "ANALYZE") // PostgreSQL would do that only after a minute
	for _, d := range t.startDeployments() {
		overGo = append(overGo, t.openBank(d.system, "go", grainBank{d.client}))
		overGRPC = append(overGRPC, t.openBank(d.system, "grpc", t.overGRPC(d.grpc...)))
		overHTTP = append(overHTTP, t.openBank(d.system, "http", t.overHTTP(quernRoutes, d.http...)))
	}
	store := t.startPostgres()
	d := t.startCluster("Quern, three nodes on PostgreSQL, spread", store.URL(), quern.PlacementSpread)
	allStores := slices.Concat(overGo, []*auditedBank{t.openBank(d.with(store.cpu), "go", grainBank{d.client})})
	return bankSets{overGo, allStores, overGRPC, overHTTP}
}

const (
	crowd           = 2048
	crowdedDeposits = "deposits, 2,048 callers"
	// accountsOfCaller keeps most transfers of a crowd from waiting for each other.
	accountsOfCaller = 8
)

// measureCapacity has so many callers that many writes share each commit, whose fixed cost then no longer hides the
// work that each node does for a write.
func measureCapacity(t *trial) {
	many := t.scaled(crowd)
	accounts := numbered("account", many*accountsOfCaller)
	server := t.startPostgres()
	pool := t.pool(server)
	t.execute(pool, bankSchema)
	banks := []*auditedBank{t.openAccounts(server.system, sqlBank{pool}, accounts, many)}
	nodes := [][]func() time.Duration{{server.cpu}}
	t.execute(pool, "ANALYZE")
	for _, d := range t.startDeployments() {
		banks = append(banks, t.openAccounts(d.system, grainBank{d.client}, accounts, many))
		nodes = append(nodes, d.nodes)
	}
	t.meter.Turn *= 2 // so that each caller makes several requests in a turn
	compare := func(name string, choose bankLoad) {
		contenders := t.writing(choose, banks)
		for i := range contenders {
			contenders[i].Nodes = nodes[i]
		}
		t.compare(figures.Load{Name: name, Callers: many, WarmUp: 2 * crowd}, contenders...)
	}
	compare(crowdedDeposits, deposits)
	compare("transfers, 2,048 callers", transfers)
	t.audit(banks)
}

// runService serves the bank in PostgreSQL over gRPC and HTTP, with a node's settings of the garbage collector.
// Without a URL, it serves an emptyBank over each.
func runService(url, grpcAddr, httpAddr string) error {
	machine.TuneGC()
	var overGRPC, overHTTP bank = new(emptyBank), new(emptyBank)
	if url != "" {
		pool, err := pgxpool.New(context.Background(), url)
		if err != nil {
			return err
		}
		overGRPC, overHTTP = sqlBank{pool}, sqlBank{pool}
	}
	listener, err := net.Listen("tcp", grpcAddr)
	if err != nil {
		return err
	}
	failures := make(chan error, 2)
	go func() { failures <- bankServer(overGRPC).Serve(listener) }()
	go func() { failures <- http.ListenAndServe(httpAddr, bankHandler(overHTTP)) }()
	return <-failures
}

func (t *trial) awaitBank(server *nodeproc.Process, b bank) {
	t.await(server, func(ctx context.Context) error { return b.deposit(ctx, "first", "first", 1) })
}

// auditedBank is a bank together with the balances that it must have.
type auditedBank struct {
	system
	bank

	accounts []string
	want     []atomic.Int64
}

// openBank opens the usual number of accounts. Banks that share a server need different prefixes.
func (t *trial) openBank(s system, prefix string, of bank) *auditedBank {
	return t.openAccounts(s, of, numbered(prefix, bankAccounts), callers)
}

// openAccounts funds the accounts of a bank.
func (t *trial) openAccounts(s system, of bank, accounts []string, callers int) *auditedBank {
	b := &auditedBank{system: s, bank: of, accounts: accounts, want: make([]atomic.Int64, len(accounts))}
	fund := func(n int) error {
		account := accounts[n%len(accounts)]
		return b.deposit(t.Context(), fmt.Sprint("open-", account, "-", n), account, openingCents)
	}
	t.inParallel(callers, openingDeposits*len(accounts), fund)
	_ = fund(0) // a retry may fail, but the audit shows that it is not applied
	for i := range b.want {
		b.want[i].Store(openingDeposits * openingCents)
	}
	return b
}

func (t *trial) compareBanks(name string, choose bankLoad, banks []*auditedBank) {
	t.compare(figures.Load{Name: name}, t.writing(choose, banks)...)
}

// writing returns a contender for each bank.
func (t *trial) writing(choose bankLoad, banks []*auditedBank) (contenders []figures.Contender) {
	ctx := t.Context()
	for _, b := range banks {
		contenders = append(contenders, b.doing(func(_ int, chance *rand.Rand) (int, error) {
			id := strconv.FormatUint(chance.Uint64(), 36)
			from, to := choose(chance, len(b.accounts))
			b.want[to].Add(1)
			if from == outside {
				return 1, b.deposit(ctx, id, b.accounts[to], 1)
			}
			b.want[from].Add(-1)
			return 1, b.transfer(ctx, id, b.accounts[from], b.accounts[to], 1)
		}))
	}
	return contenders
}

// audit checks all balances.
func (t *trial) audit(banks []*auditedBank) {
	for _, b := range banks {
		t.inParallel(callers, len(b.accounts), func(i int) error {
			got, err := b.balance(t.Context(), b.accounts[i])
			if want := b.want[i].Load(); err == nil && got != want {
				return fmt.Errorf("%s: %s has %d cents, want %d", b.name, b.accounts[i], got, want)
			}
			return err
		})
	}
}
