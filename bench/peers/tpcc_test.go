//go:build long && linux

package peers

import (
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/bench/peers/tpcc"
)

const tpccLoad = "orders, derived from TPC-C"

// measureTPCC runs the load of package tpcc in PL/pgSQL and on Quern, and checks the consistency conditions.
func measureTPCC(t *trial) {
	population, err := tpcc.NewPopulation(tpcc.Scale{Warehouses: 4, Divisor: 10 * t.divisor})
	must(t, err)
	var contenders []figures.Contender
	var runs []*tpcc.Run
	add := func(s system, db tpcc.Database) {
		run, err := tpcc.Start(t.Context(), db, population)
		must(t, err)
		runs = append(runs, run)
		contenders = append(contenders, s.doing(func(terminal int, chance *rand.Rand) (int, error) {
			_, err := run.Step(t.Context(), terminal, chance, time.Now())
			return 1, err
		}))
	}
	server := t.startPostgres()
	tables, err := tpcc.CreatePostgres(t.Context(), server.URL(), connections)
	must(t, err)
	t.Cleanup(tables.Close)
	add(server.system, tables)
	for _, d := range t.startDeployments() {
		add(d.system, tpcc.Quern{To: d.client, Tags: true})
		if d.name == figures.Spread {
			add(system{d.name + ", without tags", d.cpu}, tpcc.Quern{To: d.client})
		}
	}
	t.compare(figures.Load{Name: tpccLoad, Callers: population.Terminals()}, contenders...)
	for i, run := range runs {
		if err := run.Check(t.Context()); err != nil {
			t.Fatalf("%s: %v", contenders[i].System, err)
		}
	}
}
