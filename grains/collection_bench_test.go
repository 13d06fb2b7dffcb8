package grains_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
)

// BenchmarkCollectionTurn compares turns that change cached collections with a turn that changes a
// field of the state. It uses the memory store.
func BenchmarkCollectionTurn(b *testing.B) {
	text := strings.Repeat("x", 100)
	counts := grains.NewTable[int, int]("Library", "counts")
	for _, row := range []struct {
		name string
		turn func(s *library, t *grains.Turn, n int)
	}{
		{"field", func(s *library, _ *grains.Turn, n int) { s.Turns, s.Note = n, text }},
		{"append", func(_ *library, t *grains.Turn, _ int) { loans.Append(t, text); loans.Trim(t, 10_000) }},
		{"put", func(_ *library, t *grains.Turn, n int) { counts.Put(t, n*7919%100_000, n) }},
	} {
		b.Run(row.name, func(b *testing.B) {
			run := grains.Write[int, int]("Library", "Run")
			engines, err := grains.Engines([]*grains.Kind{grains.New("Library", grains.OnWrite(run, func(s *library, t *grains.Turn, n int) (int, error) {
				row.turn(s, t, n)
				return n, nil
			})).Keeps(loans, counts)})
			if err != nil {
				b.Fatal(err)
			}
			rt, err := actors.New(actors.Config{Store: newStore(), Kinds: engines})
			if err != nil {
				b.Fatal(err)
			}
			defer func() { _ = rt.Stop(context.Background()) }()
			if err := errors.Join(rt.Start(b.Context()), rt.Activate(b.Context(), []actors.Claim{{Epoch: 1}})); err != nil {
				b.Fatal(err)
			}
			b.ReportAllocs()
			for n, r := 0, (&rig{rt: rt}); b.Loop(); n++ {
				if _, err := run.Call(b.Context(), r, "main", n); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
