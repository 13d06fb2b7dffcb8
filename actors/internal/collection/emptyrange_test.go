package collection

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// fill commits a table with n keys, numbered from "0000", and returns its entries.
func (w *world) fill(n int) map[string]string {
	w.t.Helper()
	w.shard.Cache.SetLimit(1 << 30)
	w.own.Begin(w.grain, "Kind", "key")
	table, _ := w.own.Table(aTable)
	all := make(map[string]string)
	for i := range n {
		key := fmt.Sprintf("%04d", i)
		all[key] = "old"
		if table.Put([]byte(key), []byte("old")) != nil {
			w.t.Fatalf("cannot put %s", key)
		}
	}
	w.own.Apply(w.grain)
	w.commit()
	w.commit()
	return all
}

// TestEmptyingTableTakesLinearWork removes entries from both ends of a table in one turn. If each
// seek had to step over all the entries deleted so far, the turn would exceed turnWork.
func TestEmptyingTableTakesLinearWork(t *testing.T) {
	t.Parallel()
	const n = 200
	w := newWorld(t, 0)
	w.fill(n)
	w.own.Begin(w.grain, "Kind", "key")
	table, _ := w.own.Table(aTable)
	for i := range n {
		from, to, want := []byte(nil), kind.AtOrAbove, i/2
		if i%2 == 1 {
			from, to, want = kind.KeyEnd, kind.Below, n-1-i/2
		}
		key, _, _, err := table.Seek(from, to)
		if err == nil {
			err = table.Delete(key)
		}
		if err != nil || string(key) != fmt.Sprintf("%04d", want) {
			t.Fatalf("step %d removed %q, %v; want entry %d", i, key, err, want)
		}
	}
}

// TestSeeksAmongDeletedEntries mixes seeks, deletions and puts on a few keys in long turns.
func TestSeeksAmongDeletedEntries(t *testing.T) {
	t.Parallel()
	const n = 12
	w := newWorld(t, 0)
	stored := w.fill(n)
	for seed := range seeds.Each(t, 100) {
		random, tx := rand.New(rand.NewPCG(seed, 2)), w.grain.Fork(t.Context(), false)
		table, _ := tx.Table(aTable)
		want := maps.Clone(stored)
		for step := range 300 {
			// The suffix "\x00" makes a key the successor of another key.
			key := fmt.Sprintf("%04d", random.IntN(n+1)) + []string{"", "", "", "\x00"}[random.IntN(4)]
			var err error
			switch op := random.IntN(100); {
			case op == 0:
				tx.Reset()
				table, _ = tx.Table(aTable)
				want = maps.Clone(stored)
			case op < 12:
				want[key], err = "new", table.Put([]byte(key), []byte("new"))
			case op < 50:
				delete(want, key)
				err = table.Delete([]byte(key))
			default:
				from := [][]byte{nil, kind.KeyEnd, []byte(key), []byte(key)}[random.IntN(4)]
				err = walk(table, want, from, kind.Direction(random.IntN(3)), 1+random.IntN(3))
			}
			if err != nil {
				t.Fatalf("seed %d, step %d: %v", seed, step, err)
			}
		}
		tx.Close()
	}
}
