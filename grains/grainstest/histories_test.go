package grainstest_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// The choices of a release, after those of its tables.
const (
	chooseName = 6 + iota
	chooseIndex
	chooseReminder
	choices
)

// loan is the state of the kind whose releases TestRandomHistories deploys.
type loan struct {
	debtorFirst

	Reminded bool
}

// A release is one version of a program with one kind.
type release struct {
	kind  *grains.Kind
	about []string
	// fill stores a value in each of the places that the bits of its request select.
	fill     grains.WriteMethod[uint, struct{}]
	read     grains.ReadMethod[struct{}, string]
	reminded grains.ReadMethod[struct{}, bool]
	// findLoans returns the keys of the grains in which ann owes bob.
	findLoans func(context.Context, *grainstest.World) ([]string, error)
}

func indexOfLoans[K comparable](r *release, of grains.Name, value func(debtorFirst) K) grains.Part[loan] {
	index := grains.NewIndex[loan, K](of, "parties")
	r.about = append(r.about, fmt.Sprintf("index of %T", *new(K)))
	r.findLoans = func(ctx context.Context, w *grainstest.World) (keys []string, _ error) {
		for found, err := range index.Find(ctx, w, value(debtorFirst{"ann", "bob"})) {
			if err != nil {
				return nil, err
			}
			keys = append(keys, found.Key)
		}
		return keys, nil
	}
	return grains.OnIndex(index, func(l *loan) []K { return []K{value(l.debtorFirst)} })
}

// newRelease returns the release with the given choices. Releases with different numbers are different builds.
func newRelease(number int, chosen [choices]int) *release {
	names := [][2]grains.Name{{"Account", "Account"}, {"Wallet", "Wallet"}, {"Wallet", "Account"}}[chosen[chooseName]%3]
	of := names[0]
	method := []string{"Remind", "Nudge"}[chosen[chooseReminder]%2]
	remind := grains.Write[int, struct{}](of, method)
	r := &release{
		about:    []string{fmt.Sprint(names, " ", method)},
		fill:     grains.Write[uint, struct{}](of, "Fill"),
		read:     grains.Read[struct{}, string](of, "Read"),
		reminded: grains.Read[struct{}, bool](of, "Reminded"),
	}
	var tables []variant
	for i, variants := range tableVariants(of) {
		tables = append(tables, variants[chosen[i]%len(variants)])
	}
	var index grains.Part[loan]
	if chosen[chooseIndex]%2 == 0 {
		index = indexOfLoans(r, of, func(d debtorFirst) debtorFirst { return d })
	} else {
		index = indexOfLoans(r, of, func(d debtorFirst) creditorFirst { return creditorFirst{d.Creditor, d.Debtor} })
	}
	r.kind = grains.New(of, index,
		grains.OnWrite(grains.Write[int, int](of, fmt.Sprint("Release", number)), func(*loan, *grains.Turn, int) (int, error) { return 0, nil }),
		grains.OnWrite(remind, func(l *loan, _ *grains.Turn, _ int) (struct{}, error) {
			l.Reminded = true
			return struct{}{}, nil
		}),
		grains.OnWrite(r.fill, func(l *loan, t *grains.Turn, places uint) (struct{}, error) {
			l.debtorFirst = debtorFirst{"ann", "bob"}
			for i, table := range tables {
				if places&(1<<i) != 0 {
					table.put(t)
				}
			}
			l.Reminded = places&(1<<chooseReminder) == 0
			if !l.Reminded {
				remind.Send(t, t.Key(), 1, grains.After(time.Hour))
			}
			return struct{}{}, nil
		}),
		grains.OnRead(r.read, func(l *loan, v *grains.View, _ struct{}) (string, error) {
			all := facts{"loan": l.Debtor}
			for _, table := range tables {
				maps.Copy(all, table.read(v))
			}
			text, err := json.Marshal(all)
			return string(text), err
		}),
		grains.OnRead(r.reminded, func(l *loan, _ *grains.View, _ struct{}) (bool, error) { return l.Reminded, nil }),
	).StoredAs(names[1])
	for _, table := range tables {
		r.about = append(r.about, table.name)
		r.kind.Keeps(table.table).Drops(table.drops...)
	}
	return r
}

func (r *release) factsOf(ctx context.Context, w *grainstest.World, key string) (all facts, _ error) {
	text, err := r.read.Call(ctx, w, key, struct{}{})
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal([]byte(text), &all)
	return all, err
}

// wantMeaning checks that a grain has the facts that were stored. It deletes the facts that the release has
// dropped from want, because they must never come back.
func (r *release) wantMeaning(ctx context.Context, w *grainstest.World, key string, want facts) error {
	got, err := r.factsOf(ctx, w, key)
	if err != nil {
		return err
	}
	for _, flag := range []string{"verified", "adult"} {
		if got[flag] == nil {
			delete(want, flag)
		}
		if got[flag] == false {
			delete(got, flag)
		}
	}
	if !maps.Equal(got, want) {
		return fmt.Errorf("%s was stored as %v, but reads %v", key, want, got)
	}
	return nil
}

// TestRandomHistories deploys series of releases that differ in everything that decides the stored bytes.
// Each release is either refused, or reads all stored values with the meaning that they had.
func TestRandomHistories(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { testHistory(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

func testHistory(t *testing.T, random *rand.Rand) {
	const releases = 8
	var chosen [choices]int
	for i := range chosen {
		chosen[i] = random.IntN(1000)
	}
	current := newRelease(0, chosen)
	w := grainstest.New(t, current.kind)
	t.Log("started", current.about)
	stored := make(map[string]facts)
	// A history changes few things, so that they often return to an earlier form.
	changing := random.Perm(choices)[:2]
	for number := 1; number <= releases; number++ {
		key := fmt.Sprint("k", number)
		_, err := current.fill.Call(t.Context(), w, key, random.Uint())
		if err == nil {
			stored[key], err = current.factsOf(t.Context(), w, key)
		}
		if err != nil {
			t.Fatal(err)
		}

		next := chosen
		next[changing[random.IntN(len(changing))]] = random.IntN(1000)
		proposed := newRelease(number, next)
		err = w.Deploy(proposed.kind)
		switch {
		case err == nil:
			t.Log("deployed", proposed.about)
			current = proposed
			chosen = next
		case slices.Equal(proposed.about, current.about):
			t.Fatalf("a release with the same types was refused: %v", err)
		}

		w.Settle()
		for key, want := range stored {
			if err := current.wantMeaning(t.Context(), w, key, want); err != nil {
				t.Fatal(err)
			}
		}
		if keys, err := current.findLoans(t.Context(), w); len(keys) != len(stored) || err != nil {
			t.Fatalf("the index has %v, %v; want %d grains", keys, err, len(stored))
		}
	}
	w.Advance(2 * time.Hour)
	for key := range stored {
		if reminded, err := current.reminded.Call(t.Context(), w, key, struct{}{}); !reminded || err != nil {
			t.Errorf("the reminder of %s has not arrived: %v", key, err)
		}
	}
}
