package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// newBank returns a test world in which alice has 100 cents, and carol has closed her account.
func newBank(t *testing.T) *grainstest.World {
	t.Helper()
	w, _ := newWorld(t)
	write(t, w, AccountMethods.Deposit, "salary", "alice", 100)
	must(t, AccountAt(w, "carol").Close(t.Context()))
	return w
}

func TestTransferSurvivesCrashes(t *testing.T) {
	for commit := range 5 {
		w := newBank(t) // alice has 100 cents, bob has none
		w.CrashAt(commit)
		for range 2 { // the second round repeats both transfers
			if err := pay(t.Context(), w, "rent", "alice", Payment{"bob", 30}); err != nil {
				t.Fatal(err)
			}
			if err := pay(t.Context(), w, "gift", "alice", Payment{"carol", 20}); err != nil {
				t.Fatal(err)
			}
		}
		wantBalance(t, w, "alice", 70)
		wantBalance(t, w, "bob", 30)
		wantBalance(t, w, "carol", 0)
	}
}

func TestTransferRefusals(t *testing.T) {
	w := newBank(t)
	refused := func(id string, cents int64, want error) {
		t.Helper()
		if err := pay(t.Context(), w, id, "alice", Payment{"bob", cents}); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", id, err, want)
		}
	}
	refused("theft", -1, BadAmount)
	refused("car", 150, NoFunds)
	write(t, w, AccountMethods.Deposit, "bonus", "alice", 100)
	refused("car", 150, NoFunds) // the refusal is the stored result of this id
	refused("car", 50, failure.IDReused)
	wantBalance(t, w, "alice", 200)
	wantBalance(t, w, "bob", 0)
}

// invokerFunc lets a test inject faults between a caller and the test world.
type invokerFunc func(context.Context, *handles.Operation) error

func (f invokerFunc) Invoke(ctx context.Context, op *handles.Operation) error { return f(ctx, op) }

// The first attempt is applied but times out, and the second attempt is rejected.
func TestTransferSurvivesTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, attempts := newBank(t), 0
		network := invokerFunc(func(ctx context.Context, op *handles.Operation) error {
			attempts++
			if attempts == 2 {
				return failure.New(failure.Overloaded, "queue is full")
			}
			err := w.Invoke(ctx, op)
			if attempts == 1 {
				<-ctx.Done()
				return ctx.Err()
			}
			return err
		})
		if err := pay(t.Context(), network, "rent", "alice", Payment{"bob", 30}); err != nil || attempts != 3 {
			t.Errorf("got %v after %d attempts, want success after 3", err, attempts)
		}
		wantBalance(t, w, "alice", 70)
		wantBalance(t, w, "bob", 30)
	})
}

// A caller that gives up reports an unknown outcome, even if its last attempt is known to have
// changed nothing.
func TestTransferGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		down := invokerFunc(func(context.Context, *handles.Operation) error {
			return failure.New(failure.Unreachable, "no node is reachable")
		})
		if err := pay(ctx, down, "rent", "alice", Payment{"bob", 30}); failure.OutcomeOf(err) != failure.Unknown {
			t.Errorf("got %v, want an unknown outcome", err)
		}
	})
}

// Every retry would get the same answer, although the outcome is unknown.
func TestTransferStopsAfterAPurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		attempts := 0
		purged := invokerFunc(func(context.Context, *handles.Operation) error {
			attempts++
			return failure.New(failure.Purged, "the result has been erased")
		})
		if err := pay(ctx, purged, "rent", "alice", Payment{"bob", 30}); !errors.Is(err, failure.Purged) || attempts != 1 {
			t.Errorf("got %v after %d attempts, want PURGED after 1", err, attempts)
		}
	})
}
