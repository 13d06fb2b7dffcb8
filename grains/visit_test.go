package grains_test

import (
	"bytes"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
)

// TestMigrationRewritesStatesAndTables migrates more entries than one turn rewrites.
func TestMigrationRewritesStatesAndTables(t *testing.T) {
	t.Parallel()
	type till struct{ Cents int }
	add, total := grains.Write[int, int]("Till", "Add"), grains.Read[int, int]("Till", "Total")
	program := func(sales grains.Table[int, int], parts ...grains.Part[till]) *grains.Kind {
		return grains.New("Till", append(parts,
			grains.OnWrite(add, func(s *till, t *grains.Turn, n int) (int, error) {
				for i := range n {
					sales.Put(t, i, 1)
				}
				s.Cents++
				return 0, nil
			}),
			grains.OnRead(total, func(s *till, t *grains.View, _ int) (int, error) {
				sum := s.Cents
				for _, cents := range sales.All(t) {
					sum += cents
				}
				return sum, nil
			}))...).Keeps(sales)
	}
	synctest.Test(t, func(t *testing.T) {
		store := durableStore()
		r := newRig(t, store, program(grains.NewTable[int, int]("Till", "sales")))
		for n := range 3 {
			if _, err := add.Call(t.Context(), r, strconv.Itoa(n), n*450); err != nil {
				t.Fatal(err)
			}
		}
		r.stop()
		r = newRig(t, store, program(
			grains.NewTable[int]("Till", "sales", grains.UpgradeValue(1, func(old int) (int, error) { return 100 * old, nil })),
			grains.Upgrade(1, func(old, s *till) error {
				s.Cents = 100 * old.Cents
				return nil
			})))
		if shards, err := r.rt.Migrate(t.Context(), "Till"); len(shards) != 1 || err != nil {
			t.Fatal(shards, err)
		}
		synctest.Wait()
		if p, err := r.rt.Passes(t.Context(), "Till"); err != nil || p.Unfinished != 0 {
			t.Fatalf("got %+v, %v", p, err)
		}
		versions := make(map[string]int)
		err := store.Scan(t.Context(), 0, nil, nil, func(key, value []byte) bool {
			if state, _ := kind.CutMark(value); bytes.HasPrefix(key, []byte("s\x04Till")) {
				versions[fmt.Sprint("state ", state[1])]++
			} else if key[0] == 'e' {
				versions[fmt.Sprint("entry ", value[0])]++
			}
			return true
		})
		if got := fmt.Sprint(versions); got != "map[entry 2:1350 state 2:3]" || err != nil {
			t.Errorf("got %s, %v", got, err)
		}
		if sum, err := total.Call(t.Context(), r, "2", 0); sum != 100*901 || err != nil {
			t.Errorf("got %d, %v", sum, err)
		}
	})
}
