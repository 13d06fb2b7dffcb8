package data_test

import (
	"errors"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	_ "github.com/quern-io/quern/internal/test/rig/smallregistry"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/storage"
)

// order is the state of the kind that most tests use.
type order struct {
	City   string    `json:",omitempty"`
	Cents  int64     `json:",omitempty"`
	Paid   bool      `json:",omitempty"`
	Placed time.Time `json:",omitzero"`
	Labels []string  `json:",omitempty"`
}

type rank struct {
	City  string
	Cents int64
}

type debt struct {
	Paid   bool
	Placed time.Time
}

const errRefused = failure.Refusal("REFUSED_BY_TEST")

var (
	set     = grains.Write[order, struct{}]("Order", "Set")
	setSlow = grains.Write[order, struct{}]("Order", "SetSlow")
	refuse  = grains.Write[order, struct{}]("Order", "Refuse")
	relay   = grains.Write[order, struct{}]("Order", "Relay") // sends Set to the grain itself
	remove  = grains.Write[struct{}, struct{}]("Order", "Remove")
	get     = grains.Read[struct{}, order]("Order", "Get")

	byCity  = grains.NewIndex[order, string]("Order", "byCity")
	byRank  = grains.NewIndex[order, rank]("Order", "byRank")
	byDebt  = grains.NewIndex[order, debt]("Order", "byDebt")
	byLabel = grains.NewIndex[order, string]("Order", "byLabel")

	cities = grains.OnIndex(byCity, func(o *order) []string { return []string{o.City} })
	ranks  = grains.OnIndex(byRank, func(o *order) []rank { return []rank{{o.City, o.Cents}} })
	debts  = grains.OnIndex(byDebt, func(o *order) []debt { return []debt{{o.Paid, o.Placed}} })
	labels = grains.OnIndex(byLabel, func(o *order) []string { return o.Labels })
)

// orders declares the kind Order with the given further parts.
func orders(parts ...grains.Part[order]) *grains.Kind {
	return grains.New("Order", append(parts,
		grains.OnWrite(set, func(o *order, _ *grains.Turn, in order) (struct{}, error) {
			*o = in
			return struct{}{}, nil
		}),
		grains.OnWrite(setSlow, func(o *order, _ *grains.SlowTurn, in order) (struct{}, error) {
			*o = in
			return struct{}{}, nil
		}),
		grains.OnWrite(refuse, func(o *order, _ *grains.Turn, in order) (struct{}, error) {
			*o = in
			return struct{}{}, errRefused
		}),
		grains.OnWrite(relay, func(_ *order, t *grains.Turn, in order) (struct{}, error) {
			set.Send(t, t.Key(), in)
			return struct{}{}, nil
		}),
		grains.OnWrite(remove, func(_ *order, t *grains.Turn, _ struct{}) (struct{}, error) {
			t.Delete()
			return struct{}{}, nil
		}),
		grains.OnRead(get, func(o *order, _ *grains.View, _ struct{}) (order, error) { return *o, nil }))...)
}

// rig is a node with helpers for orders. The test must call Deploy.
type rig struct {
	*testnode.Rig

	t *testing.T
}

func newRig(t *testing.T, shards uint32) *rig {
	t.Helper()
	return &rig{testnode.On(t, faultstore.Durable(shards)), t}
}

// withShards returns a setup for bubble.Run.
func withShards(shards uint32) func(*testing.T) *rig {
	return func(t *testing.T) *rig {
		t.Helper()
		return newRig(t, shards)
	}
}

// sibling returns a rig for a second node on the same store.
func (r *rig) sibling() *rig {
	r.t.Helper()
	other := &rig{testnode.On(r.t, r.Store), r.t}
	other.Env = r.Env
	return other
}

func (r *rig) set(key string, o order) {
	r.t.Helper()
	if _, err := set.Call(r.t.Context(), r, key, o); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) remove(key string) {
	r.t.Helper()
	if _, err := remove.Call(r.t.Context(), r, key, struct{}{}); err != nil {
		r.t.Fatal(err)
	}
}

// records returns the records of one table, in all shards.
func (r *rig) records(table byte) (all []storage.Record) {
	r.t.Helper()
	for shard := range r.Store.Info().Shards {
		err := r.Store.Inner().Scan(r.t.Context(), shard, []byte{table}, []byte{table + 1}, func(key, value []byte) bool {
			all = append(all, storage.Record{Key: append([]byte{}, key...), Value: append([]byte{}, value...)})
			return true
		})
		if err != nil {
			r.t.Fatal(err)
		}
	}
	return all
}

// keysOf returns the keys of the matches, separated by spaces.
func keysOf[S any, K comparable](matches iter.Seq2[grains.Match[S, K], error]) (string, error) {
	var keys []string
	for m, err := range matches {
		if err != nil {
			return strings.Join(keys, " "), err
		}
		keys = append(keys, m.Key)
	}
	return strings.Join(keys, " "), nil
}

func (r *rig) wantIn(city, want string) {
	r.t.Helper()
	if got, err := keysOf(byCity.Find(r.t.Context(), r, city)); got != want || err != nil {
		r.t.Errorf("in %s: got %q, %v; want %q", city, got, err, want)
	}
}

func wantError(t *testing.T, err error, reason failure.Reason, text string) {
	t.Helper()
	if !errors.Is(err, reason) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %q", err, reason, text)
	}
}
