//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestQueriesDuringARollingUpgrade changes the type of a field that the index does not use, and queries each node after
// each restart.
func TestQueriesDuringARollingUpgrade(t *testing.T) {
	t.Parallel()
	type (
		crateV1 struct{ Kilos, Label int }
		crateV2 struct {
			Kilos int
			Label string
		}
	)
	const crates = 100
	fill := grains.Write[int, int]("Crate", "Fill")
	before, after := grains.NewIndex[crateV1, int]("Crate", "byKilos"), grains.NewIndex[crateV2, int]("Crate", "byKilos")
	noneBefore, noneAfter := grains.NewIndex[crateV1, int]("Crate", "empty"), grains.NewIndex[crateV2, int]("Crate", "empty")
	versions := map[bool]*grains.Kind{
		false: grains.New("Crate",
			grains.OnIndex(noneBefore, func(*crateV1) []int { return nil }),
			grains.OnIndex(before, func(c *crateV1) []int { return []int{c.Kilos} }),
			grains.OnWrite(fill, func(c *crateV1, _ *grains.Turn, kilos int) (int, error) {
				c.Kilos += kilos
				return c.Kilos, nil
			})),
		true: grains.New("Crate",
			grains.OnIndex(noneAfter, func(*crateV2) []int { return nil }),
			grains.OnIndex(after, func(c *crateV2) []int { return []int{c.Kilos} }),
			grains.OnWrite(fill, func(c *crateV2, _ *grains.Turn, kilos int) (int, error) {
				c.Kilos += kilos
				return c.Kilos, nil
			}),
			grains.Upgrade(1, func(old *crateV1, c *crateV2) error {
				*c = crateV2{old.Kilos, fmt.Sprint(old.Label)}
				return nil
			})),
	}
	ctx, cancel := context.WithTimeout(t.Context(), clusterPatience)
	defer cancel()
	upgraded := make(map[string]bool)
	w := newTrio(t)
	w.adjust = func(cfg *quern.Config) { cfg.Kinds = []*grains.Kind{versions[upgraded[cfg.Node]]} }
	w.open("n1", "n2", "n3")
	w.votes()
	var want int64
	for _, name := range []string{"n1", "n2", "n3"} {
		for range crates { // new grains, because an old node may have got the shard of one that a new node has written
			want++
			if _, err := fill.Call(ctx, w.nodes[name], fmt.Sprint(want), 1); err != nil {
				t.Fatal(err)
			}
		}
		w.close(name)
		upgraded[name] = true
		w.open(name)
		for on, n := range w.nodes {
			sum, count := before.Sum, noneBefore.Count
			if upgraded[on] {
				sum, count = after.Sum, noneAfter.Count
			}
			if page, _, err := after.Page(ctx, n, grains.Range[int]{}, 1000); int64(len(page)) != want || err != nil {
				t.Errorf("after %s, %s lists %d grains, %v; want %d", name, on, len(page), err, want)
			}
			if got, err := after.Count(ctx, n); got != want || err != nil {
				t.Errorf("after %s, %s counts %d grains, %v; want %d", name, on, got, err, want)
			}
			in, out := &quernv1.KeyServiceFindRequest{Kind: "Crate", Index: "byKilos", Limit: 1000}, new(quernv1.KeyServiceFindResponse)
			err := n.Invoke(ctx, &handles.Operation{Method: invoke.KeyFind, Request: in, Reply: out})
			if got := len(out.GetGrains()); int64(got) != want || err != nil {
				t.Errorf("after %s, %s lists %d grains as JSON, %v; want %d", name, on, got, err, want)
			}
			in.After, in.StateVersions = "no cursor", []uint32{2}
			err = n.Invoke(ctx, &handles.Operation{Method: invoke.KeyFind, Request: in, Reply: out})
			if !errors.Is(err, failure.InvalidCursor) {
				t.Errorf("after %s, %s answers an invalid cursor with %v", name, on, err)
			}
			if got, err := count(ctx, n); got != 0 || err != nil {
				t.Errorf("after %s, %s has %d entries in the empty index, %v", name, on, got, err)
			}
			if got, err := sum(ctx, n, ""); got != want || err != nil {
				t.Errorf("after %s, %s has the sum %d, %v; want %d", name, on, got, err, want)
			}
		}
	}
}
