package grains_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/transaction"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// Reads that follow each other share a snapshot, to which a read that changes the state must not go back once it is old.
func TestUndoneReadKeepsEveryWrite(t *testing.T) {
	t.Parallel()
	type list struct{ Numbers []int }
	var (
		push     = grains.Write[int, int]("List", "Push")
		look     = grains.Read[bool, []int]("List", "Look")
		refusal  = failure.Refusal("NEGATIVE")
		random   = rand.New(rand.NewPCG(seeds.One(t), 0))
		keys     = []string{"a", "b"}
		expected = map[string][]int{}
	)
	r := newRigWith(t, actors.Config{Store: newStore(), Kinds: []actors.Kind{transaction.Kind{}}}, grains.New("List",
		grains.OnWrite(push, func(l *list, _ *grains.Turn, n int) (int, error) {
			l.Numbers = append(l.Numbers, n)
			if n < 0 {
				return 0, refusal
			}
			return 0, nil
		}),
		grains.OnRead(look, func(l *list, _ *grains.View, spoils bool) ([]int, error) {
			seen := slices.Clone(l.Numbers)
			if spoils {
				clear(l.Numbers)
			}
			return seen, nil
		})))
	for n := 1; n <= 2000; n++ {
		at := random.IntN(5) / 4
		key, other := keys[at], keys[1-at]
		var err error
		switch random.IntN(12) {
		case 0:
			_, err = push.Call(t.Context(), r, key, n)
			expected[key] = append(expected[key], n)
		case 1:
			_, err = push.Call(t.Context(), r, key, -n)
		case 2: // the shard exchanges its undo log between the two grains
			txn := handles.NewTxn(r, key)
			push.In(txn, key, n)
			push.In(txn, other, n)
			err = txn.Commit(t.Context())
			expected[key], expected[other] = append(expected[key], n), append(expected[other], n)
		default:
			var got []int
			got, err = look.Call(t.Context(), r, key, random.IntN(3) == 0)
			if err == nil && !slices.Equal(got, expected[key]) {
				t.Fatalf("call %d reads %v at %s, want %v", n, got, key, expected[key])
			}
		}
		if err != nil && !errors.Is(err, refusal) {
			t.Fatal(err)
		}
	}
}
