package tpcc

import (
	"context"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// small returns a population whose tables fill more than one page.
func small(t *testing.T) *Population {
	t.Helper()
	p, err := NewPopulation(Scale{Warehouses: 2, Divisor: 50})
	must(t, err)
	return p
}

// start loads a small population, and checks that the database then has its rows.
func start(t *testing.T, db Database) *Run {
	t.Helper()
	r, err := Start(t.Context(), db, small(t))
	must(t, err)
	if !reflect.DeepEqual(rowsOf(t, r), r.population.warehouses) {
		t.Fatal("the database does not have the rows that were loaded")
	}
	return r
}

func rowsOf(t *testing.T, r *Run) []*WarehouseRows {
	t.Helper()
	all, err := r.dump(t.Context())
	must(t, err)
	return all
}

func openQuern(t *testing.T, tags bool) Quern {
	t.Helper()
	node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Shards: 8, Kinds: Kinds()})
	must(t, err)
	t.Cleanup(func() { must(t, node.Close(context.WithoutCancel(t.Context()))) })
	return Quern{To: node, Tags: tags}
}

// runTerminals runs all terminals at once, and then checks the rows.
func runTerminals(t *testing.T, r *Run) {
	t.Helper()
	var terminals sync.WaitGroup
	for n := range r.population.Terminals() {
		terminals.Go(func() {
			chance := rand.New(rand.NewPCG(1, uint64(n)))
			for range 30 {
				if _, err := r.Step(t.Context(), n, chance, time.Now()); err != nil {
					t.Errorf("terminal %d: %v", n, err)
					return
				}
			}
		})
	}
	terminals.Wait()
	must(t, r.Check(t.Context()))
}

func TestQuernStaysConsistent(t *testing.T) {
	for _, tags := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) { runTerminals(t, start(t, openQuern(t, tags))) })
	}
}

func TestEachRuleCanFail(t *testing.T) {
	type rows struct {
		*WarehouseRows
		*DistrictRows
		*ledger
	}
	for rule, damage := range map[string]func(rows){
		"condition 1,":      func(r rows) { r.District.YTD++ },
		"condition 2,":      func(r rows) { r.District.NextOrder++ },
		"condition 3,":      func(r rows) { r.NewOrders = slices.Delete(r.NewOrders, 1, 2) },
		"condition 4,":      func(r rows) { r.Orders[0].Lines = nil },
		"condition 5,":      func(r rows) { r.NewOrders = r.NewOrders[1:] },
		"condition 6,":      func(r rows) { r.Orders[0].LineCount++ },
		"condition 7,":      func(r rows) { r.Orders[0].Lines[0].Delivered = 0 },
		"condition 8,":      func(r rows) { r.History[0].Amount++ },
		"condition 9,":      func(r rows) { r.History[0].D++ },
		"condition 10,":     func(r rows) { r.History[0].Customer++ },
		"condition 11,":     func(r rows) { r.deliveries.Add(1) },
		"condition 12,":     func(r rows) { r.Customers[0].YTD++ },
		"each order":        func(r rows) { r.orders.Add(1) },
		"each payment":      func(r rows) { r.paid.Add(1) },
		"all its customers": func(r rows) { r.Customers = r.Customers[1:] },
		"all items":         func(r rows) { r.Stock = r.Stock[1:] },
		"the stock":         func(r rows) { r.Stock[0].YTD++ },
	} {
		p, err := NewPopulation(Scale{Warehouses: 1, Divisor: 300})
		must(t, err)
		r := Run{population: p, ledgers: make([][Districts]ledger, 1)}
		must(t, r.check(p.warehouses))
		damage(rows{p.warehouses[0], &p.warehouses[0].Districts[0], r.ledger(1, 1)})
		if err := r.check(p.warehouses); err == nil || !strings.Contains(err.Error(), rule) {
			t.Errorf("got %v, want a violation of %q", err, rule)
		}
	}
}

func TestInputsHaveTheirShares(t *testing.T) {
	const draws = 20_000
	at := terminal{Population: small(t), dice: dice{rand.New(rand.NewPCG(1, 1))}, w: 2}
	counts := make(map[string]float64)
	count := func(name string, happened bool) {
		if happened {
			counts[name]++
		}
	}
	for range draws {
		o, valid := at.order()
		p := at.payment()
		count("invalid orders", !valid)
		count("remote orders", !o.AllLocal)
		count("remote payments", p.Payer.W != p.W)
		count("payments by name", p.Payer.ID == 0)
	}
	for name, want := range map[string]float64{"invalid orders": 0.01, "remote orders": 0.095, "remote payments": 0.15, "payments by name": 0.6} {
		if math.Abs(counts[name]-want*draws) > 3*math.Sqrt(want*draws) {
			t.Errorf("the share of %s is %v, want %v", name, counts[name]/draws, want)
		}
	}
}
