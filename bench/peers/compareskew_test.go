//go:build long

package peers

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
)

// skewedLoads begins with the plain writes, which are the limit for the transfers.
var skewedLoads = []bankLoad{
	bankLoads[0],
	{"uniform", "transfers without skew", true, zipfPairs(0)},
	{"zipf-0.99", "transfers with skew 0.99", true, zipfPairs(0.99)},
	{"zipf-1.5", "transfers with skew 1.5", true, zipfPairs(1.5)},
}

// zipfPairs returns a function that draws two different accounts. The nth account has the weight 1/n^skew.
// Unlike rand.Zipf, it allows a skew of 1 or less.
func zipfPairs(skew float64) func(*rand.Rand) (from, to int) {
	var sum float64
	sums := make([]float64, bankAccounts)
	for i := range sums {
		sum += math.Pow(float64(i+1), -skew)
		sums[i] = sum
	}
	draw := func(chance *rand.Rand) int {
		i, _ := slices.BinarySearch(sums, chance.Float64()*sum)
		return i
	}
	return func(chance *rand.Rand) (from, to int) {
		from, to = draw(chance), draw(chance)
		for to == from {
			to = draw(chance)
		}
		return from, to
	}
}

// TestCompareSkew runs the bank's transfers with a few popular accounts, at each site.
func TestCompareSkew(t *testing.T) {
	rounds, d := comparison(t)
	figures := table{subject: "system"}
	for _, s := range sites {
		t.Run(s.name, func(t *testing.T) {
			postgres := s.startSQLBank(t)
			banks := []*auditedBank{{name: "PostgreSQL, tuned", bank: postgres}}
			for _, on := range s.startDeployments(t) {
				banks = append(banks, &auditedBank{name: on.name, bank: grainBank{on.client}})
			}
			for _, b := range banks {
				b.open(t, "account")
			}
			_, err := postgres.pool.Exec(t.Context(), "ANALYZE")
			must(t, err)
			for _, l := range skewedLoads {
				t.Run(l.name, func(t *testing.T) {
					var contenders []Contender
					for _, b := range banks {
						contenders = append(contenders, b.under(l, new([]float64)))
					}
					result, err := Compare(t.Context(), rounds, d, contenders...)
					report(t, result, err)
					for i := 1; i < len(banks); i++ {
						figures.compare(s.name+": "+banks[i].name, l.load, result, i, 0)
					}
				})
			}
			for _, b := range banks {
				b.audit(t)
			}
		})
	}
	figures.publish(t)
}

// startSQLBank starts the tuned bank on a server of its own.
func (s site) startSQLBank(t *testing.T) sqlBank {
	t.Helper()
	_, url := s.startPostgres(t)
	pool, err := pgxpool.New(t.Context(), fmt.Sprint(url, "&pool_max_conns=", s.connections(overLoopback)))
	must(t, err)
	t.Cleanup(pool.Close)
	_, err = pool.Exec(t.Context(), bankSchema)
	must(t, err)
	return sqlBank{pool: pool, tuned: true}
}

func TestZipfPairs(t *testing.T) {
	t.Parallel()
	const draws = 100_000
	for skew, share := range map[float64]float64{0: 0.001, 0.99: 0.129, 1.5: 0.392} {
		draw, chance, first := zipfPairs(skew), rand.New(rand.NewPCG(1, 1)), 0.0
		for range draws {
			switch from, to := draw(chance); from {
			case to:
				t.Fatalf("account %d pays itself", from)
			case 0:
				first++
			}
		}
		if math.Abs(first/draws-share) > 0.005 {
			t.Errorf("with skew %v, the first account has the share %v, want %v", skew, first/draws, share)
		}
	}
}
