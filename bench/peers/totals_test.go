//go:build long

package peers

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	totaledBills = 1_000_000
	totaledOrgs  = 1000
	// The bill i has i modulo totaledAmounts cents.
	totaledAmounts = 9973
)

type (
	bill struct {
		Org, Customer, Status string
		Cents                 int64
	}
	billAmount struct {
		Org   string
		Cents int64
	}
)

var (
	putBill     = grains.Write[bill, struct{}]("Bill", "Put")
	billAmounts = grains.NewIndex[bill, billAmount]("Bill", "amounts")
)

// TestTotals adds up a million entries of an index. Its rates are entries per second of CPU time, which
// includes this process and PostgreSQL.
func TestTotals(t *testing.T) {
	rounds, d := comparison(t)
	node, server := openBills(t), testservice.Postgres(t, "shared_buffers=128MB")
	conn := loadBills(t, server.URL())
	var want int64
	for i := range totaledBills {
		want += int64(i % totaledAmounts)
	}
	contender := func(name string, sum func(context.Context) (int64, error)) Contender {
		return Contender{name, func(ctx context.Context, d time.Duration) (float64, error) {
			before, runs := machine.CPUTime()+server.CPU(), 0
			for began := time.Now(); time.Since(began) < d; runs++ {
				if got, err := sum(ctx); got != want || err != nil {
					return 0, fmt.Errorf("got the sum %d instead of %d: %w", got, want, err)
				}
			}
			return float64(runs*totaledBills) / (machine.CPUTime() + server.CPU() - before).Seconds(), nil
		}}
	}
	query := func(sql string) func(context.Context) (int64, error) {
		return func(ctx context.Context) (total int64, err error) {
			var count, sum int64
			rows, _ := conn.Query(ctx, sql) // ForEachRow returns the error
			_, err = pgx.ForEachRow(rows, []any{&count, &sum}, func() error {
				total += sum
				return nil
			})
			return total, err
		}
	}
	result, err := Compare(t.Context(), rounds, d,
		contender("quern, Sum", func(ctx context.Context) (int64, error) { return billAmounts.Sum(ctx, node, "Cents") }),
		contender("Quern's Scan, with the states", func(ctx context.Context) (sum int64, _ error) {
			for m, err := range billAmounts.Scan(ctx, node, grains.Range[billAmount]{}) {
				if err != nil {
					return 0, err
				}
				sum += m.State.Cents
			}
			return sum, nil
		}),
		contender("PostgreSQL, index-only scan", query(sumBills)),
		contender("quern, SumBy", func(ctx context.Context) (sum int64, _ error) {
			groups, err := billAmounts.SumBy(ctx, node, "Cents", "Org")
			for _, g := range groups {
				sum += g.Sum
			}
			return sum, err
		}),
		contender("PostgreSQL, index-only scan, GROUP BY", query(sumBills+" GROUP BY org")))
	report(t, result, err)
	var figures table
	figures.compare("one sum", ratioColumn, result, 0, 1, 2)
	figures.compare("1,000 sums", ratioColumn, result, 3, 4)
	t.Log(figures.String())
}

// openBills returns a node on the embedded store. The store is compacted, as PostgreSQL's table is vacuumed.
func openBills(t *testing.T) *quern.Node {
	t.Helper()
	kind := grains.New("Bill",
		grains.OnWrite(putBill, func(b *bill, _ *grains.Turn, in bill) (struct{}, error) {
			*b = in
			return struct{}{}, nil
		}),
		grains.OnIndex(billAmounts, func(b *bill) []billAmount { return []billAmount{{b.Org, b.Cents}} }))
	node, err := quern.Open(t.Context(), quern.Config{DataDir: t.TempDir(), Listen: "127.0.0.1:0", Kinds: []*grains.Kind{kind}})
	must(t, err)
	t.Cleanup(func() { must(t, node.Close(context.WithoutCancel(t.Context()))) })
	const callers = 4000
	var all sync.WaitGroup
	for first := range callers {
		all.Go(func() {
			for i := first; i < totaledBills; i += callers {
				b := bill{"org" + strconv.Itoa(i%totaledOrgs), "a customer", "unpaid", int64(i % totaledAmounts)}
				if _, err := putBill.Call(t.Context(), node, "bill"+strconv.Itoa(i), b); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
	_, err = connect(t, node.GRPCAddr(), client.Options{}).CompactStore(t.Context(), &quernv1.MaintenanceServiceCompactRequest{GraceMs: 1})
	must(t, err)
	return node
}

const sumBills = "SELECT count(*), sum(cents)::bigint FROM bills"

// loadBills returns a connection on which sumBills is an index-only scan in one process.
func loadBills(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	must(t, err)
	t.Cleanup(func() { must(t, conn.Close(context.WithoutCancel(t.Context()))) })
	for _, statement := range []string{
		fmt.Sprintf(`CREATE TABLE bills AS SELECT 'bill' || i AS id, 'org' || i %% %d AS org, 'a customer' AS customer,
			'unpaid' AS status, (i %% %d)::bigint AS cents FROM generate_series(0, %d) i`, totaledOrgs, totaledAmounts, totaledBills-1),
		"CREATE INDEX ON bills (org, cents)",
		"VACUUM ANALYZE bills",
		"SET enable_seqscan = off; SET enable_bitmapscan = off; SET max_parallel_workers_per_gather = 0; SET jit = off",
	} {
		_, err := conn.Exec(t.Context(), statement)
		must(t, err)
	}
	rows, _ := conn.Query(t.Context(), "EXPLAIN "+sumBills) // CollectRows returns the error
	lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
	must(t, err)
	if plan := strings.Join(lines, "\n"); !strings.Contains(plan, "Index Only Scan") {
		t.Fatalf("PostgreSQL has the plan\n%s", plan)
	}
	return conn
}
