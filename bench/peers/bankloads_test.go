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

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

const (
	bankAccounts = 1000
	openingCents = 1 << 40
	hotAccount   = 0
	outside      = -1 // the source of a deposit
)

// A bankLoad chooses the indexes of the accounts of a write.
type bankLoad func(chance *rand.Rand) (from, to int)

func deposits(chance *rand.Rand) (from, to int) { return outside, chance.IntN(bankAccounts) }

func transfers(chance *rand.Rand) (from, to int) {
	from = chance.IntN(bankAccounts)
	return from, otherThan(from, chance)
}

func depositsToOne(*rand.Rand) (from, to int) { return outside, hotAccount }

func transfersToOne(chance *rand.Rand) (from, to int) {
	return otherThan(hotAccount, chance), hotAccount
}

func transfersFromOne(chance *rand.Rand) (from, to int) {
	return hotAccount, otherThan(hotAccount, chance)
}

func otherThan(account int, chance *rand.Rand) int {
	return (account + 1 + chance.IntN(bankAccounts-1)) % bankAccounts
}

// measureBank compares each way to call Quern with the same way to call PostgreSQL.
func measureBank(t *trial) {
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

	t.compareBanks("deposits", "deposits, Go client", deposits, allStores)
	t.compareBanks("deposits", "deposits, gRPC", deposits, overGRPC)
	t.compareBanks("deposits", "deposits, HTTP", deposits, overHTTP)
	t.compareBanks("deposits", "deposits to one account, Go client", depositsToOne, overGo)
	t.compareBanks("transfers", "transfers, Go client", transfers, allStores)
	t.compareBanks("transfers", "transfers, gRPC", transfers, overGRPC)
	t.compareBanks("transfers", "transfers, HTTP", transfers, overHTTP)
	t.compareBanks("transfers", "transfers to one account, Go client", transfersToOne, overGo)
	t.compareBanks("transfers", "transfers from one account, Go client", transfersFromOne, overGo)
	t.audit(slices.Concat(allStores, overGRPC, overHTTP))
}

// runService serves the bank in PostgreSQL over gRPC and HTTP, with a node's settings of the garbage collector.
func runService(url, grpcAddr, httpAddr string) error {
	machine.TuneGC()
	pool, err := pgxpool.New(context.Background(), url)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", grpcAddr)
	if err != nil {
		return err
	}
	failures := make(chan error, 2)
	go func() { failures <- bankServer(sqlBank{pool}).Serve(listener) }()
	go func() { failures <- http.ListenAndServe(httpAddr, bankHandler(sqlBank{pool})) }()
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
	want     [bankAccounts]atomic.Int64
}

// openBank funds the accounts of a bank. Banks that share a server need different prefixes.
func (t *trial) openBank(s system, prefix string, of bank) *auditedBank {
	b := &auditedBank{system: s, bank: of, accounts: numbered(prefix, bankAccounts)}
	fund := func(i int) error {
		b.want[i].Store(openingCents)
		return b.deposit(t.Context(), "open-"+b.accounts[i], b.accounts[i], openingCents)
	}
	t.inParallel(callers, bankAccounts, fund)
	_ = fund(0) // a retry may fail, but the audit shows that it is not applied
	return b
}

func (t *trial) compareBanks(table, name string, choose bankLoad, banks []*auditedBank) {
	ctx := t.Context()
	var contenders []figures.Contender
	for _, b := range banks {
		contenders = append(contenders, b.doing(func(_ int, chance *rand.Rand) (int, error) {
			id := strconv.FormatUint(chance.Uint64(), 36)
			from, to := choose(chance)
			b.want[to].Add(1)
			if from == outside {
				return 1, b.deposit(ctx, id, b.accounts[to], 1)
			}
			b.want[from].Add(-1)
			return 1, b.transfer(ctx, id, b.accounts[from], b.accounts[to], 1)
		}))
	}
	t.compare(figures.Load{Table: table, Name: name}, contenders...)
}

// audit checks all balances.
func (t *trial) audit(banks []*auditedBank) {
	for _, b := range banks {
		t.inParallel(callers, bankAccounts, func(i int) error {
			got, err := b.balance(t.Context(), b.accounts[i])
			if want := b.want[i].Load(); err == nil && got != want {
				return fmt.Errorf("%s: %s has %d cents, want %d", b.name, b.accounts[i], got, want)
			}
			return err
		})
	}
}
