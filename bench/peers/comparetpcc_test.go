//go:build long

package peers

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/bench/peers/tpcc"
)

// tpccScaleEnv has the number of warehouses and the divisor of their size.
const tpccScaleEnv = "QUERN_BENCH_PEERS_TPCC"

// TestCompareTPCC runs the load of package tpcc on Quern and in PL/pgSQL, at each site.
func TestCompareTPCC(t *testing.T) {
	rounds, d := comparison(t)
	population := tpccPopulation(t)
	figures := table{subject: "system"}
	for _, s := range sites {
		t.Run(s.name, func(t *testing.T) {
			all := s.startWholesalers(t, population)
			contenders := make([]*measured, len(all))
			for i, w := range all {
				_, err := w.work(t.Context(), d) // opens connections, fills caches and records features
				must(t, err)
				contenders[i] = meterCPU(w.name, w.cpu, w.work)
			}
			result := compareMeasured(t, rounds, d, contenders...)
			for i, w := range all {
				if err := w.run.Check(t.Context()); err != nil {
					t.Errorf("%s: %v", w.name, err)
				}
				row := s.name + ": " + w.name
				figures.set(row, "", ratioColumn, result.Ratio(i, 0).cell()+", "+perSecond(result.Rate(i).Median))
				figures.set(row, "", "p99 of NewOrder, ms", short(w.p99(rounds).Seconds()*1e3))
				figures.set(row, "", "CPU µs of the servers", short(contenders[i].median().server))
			}
		})
	}
	figures.publish(t)
}

func tpccPopulation(t *testing.T) *tpcc.Population {
	t.Helper()
	var scale tpcc.Scale
	text := cmp.Or(os.Getenv(tpccScaleEnv), "4/10")
	if _, err := fmt.Sscanf(text, "%d/%d\n", &scale.Warehouses, &scale.Divisor); err != nil {
		t.Fatalf("%s: %q is not WAREHOUSES/DIVISOR", tpccScaleEnv, text)
	}
	population, err := tpcc.NewPopulation(scale)
	must(t, err)
	return population
}

// A wholesaler is one system under the load.
type wholesaler struct {
	name      string
	cpu       func() time.Duration
	run       *tpcc.Run
	terminals int
	newOrders [][]time.Duration // the latencies of each call of work
}

// startWholesalers starts and loads all systems. The first is the one that the others are compared with.
func (s site) startWholesalers(t *testing.T, p *tpcc.Population) (all []*wholesaler) {
	t.Helper()
	add := func(name string, cpu func() time.Duration, db tpcc.Database) {
		run, err := tpcc.Start(t.Context(), db, p)
		must(t, err)
		all = append(all, &wholesaler{name: name, cpu: cpu, run: run, terminals: p.Terminals()})
	}
	server, url := s.startPostgres(t)
	postgres, err := tpcc.CreatePostgres(t.Context(), url, s.connections(p.Terminals()))
	must(t, err)
	t.Cleanup(postgres.Close)
	add("PL/pgSQL", server.CPU, postgres)
	for _, on := range s.startDeployments(t) {
		add(on.name+", with tags", on.cpu, tpcc.Quern{To: on.client, Tags: true})
		add(on.name+", without tags", on.cpu, tpcc.Quern{To: on.client})
	}
	return all
}

// work runs all terminals for about d, and returns the transactions per second.
func (w *wholesaler) work(ctx context.Context, d time.Duration) (float64, error) {
	took := make([][]time.Duration, w.terminals)
	rate, err := loop(w.terminals, d, func(chance *rand.Rand, terminal int) func() (int, error) {
		return func() (int, error) {
			began := time.Now()
			reply, err := w.run.Step(ctx, terminal, chance, began)
			if _, ok := reply.(tpcc.Confirmation); ok {
				took[terminal] = append(took[terminal], time.Since(began))
			}
			return 1, err
		}
	})
	w.newOrders = append(w.newOrders, slices.Concat(took...))
	return rate, err
}

// p99 returns that latency of the new orders in the last rounds, or 0 if there were none.
func (w *wholesaler) p99(rounds int) time.Duration {
	took := slices.Concat(w.newOrders[len(w.newOrders)-rounds:]...)
	if len(took) == 0 {
		return 0
	}
	slices.Sort(took)
	return took[len(took)*99/100]
}
