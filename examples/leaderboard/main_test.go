package main

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/grainstest"
)

const season = "season-4"

// report reports a game. Like a client, it retries with the same idempotency key until the outcome
// is known.
func report(t *testing.T, w *grainstest.World, game int, r Result) {
	t.Helper()
	once := Report.IdempotencyKey(fmt.Sprint("game-", game))
	_, err := once.Call(t.Context(), w, season, r)
	for errors.Is(err, failure.OutcomeUnknown) {
		_, err = once.Call(t.Context(), w, season, r)
	}
	if err != nil {
		t.Fatalf("game %d: %v", game, err)
	}
}

// standing is the standing of player i in the board that newSeason returns.
func standing(i int) Standing { return Standing{int64(10 * i), fmt.Sprint("player-", i)} }

// newSeason returns a world in which the players 1 to 25 have played one game each, in that order.
func newSeason(t *testing.T) *grainstest.World {
	t.Helper()
	w := grainstest.Strict(t, boards)
	for i := 1; i <= 25; i++ {
		report(t, w, i, Result{standing(i).Player, standing(i).Points})
	}
	return w
}

func TestTop(t *testing.T) {
	w := newSeason(t)
	report(t, w, 26, Result{"player-3", 1000})
	want := []Standing{{1030, "player-3"}}
	for i := 25; len(want) < topPlayers; i-- {
		want = append(want, standing(i))
	}
	if got, err := Top.Call(t.Context(), w, season, struct{}{}); !slices.Equal(got, want) || err != nil {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestAround(t *testing.T) {
	w := newSeason(t)
	for player, want := range map[string][]Standing{
		"player-25": {standing(25), standing(24), standing(23)},
		"player-9":  {standing(11), standing(10), standing(9), standing(8), standing(7)},
		"player-2":  {standing(4), standing(3), standing(2), standing(1)},
	} {
		if got, err := Around.Call(t.Context(), w, season, player); !slices.Equal(got, want) || err != nil {
			t.Errorf("around %s: got %v, %v; want %v", player, got, err, want)
		}
	}
	if _, err := Around.Call(t.Context(), w, season, "nobody"); !errors.Is(err, NoPlayer) {
		t.Errorf("around an unknown player: got %v, want %v", err, NoPlayer)
	}
}

func TestHistory(t *testing.T) {
	w := newSeason(t)
	if _, err := Report.Call(t.Context(), w, season, Result{"player-1", -5}); !errors.Is(err, BadResult) {
		t.Errorf("negative points: got %v, want %v", err, BadResult)
	}
	next, before := 25, uint64(0)
	for _, size := range []int{historyPage, 25 - historyPage, 0} {
		page, err := History.Call(t.Context(), w, season, before)
		if len(page) != size || err != nil {
			t.Fatalf("before %d: got %d games, %v; want %d", before, len(page), err, size)
		}
		for _, game := range page {
			if game.Number != uint64(next) || game.Result.Player != standing(next).Player {
				t.Errorf("got %+v, want game %d", game, next)
			}
			next, before = next-1, game.Number
		}
	}
}

// TestCrashes simulates a power failure at each commit, one after another, and checks that every
// game is counted exactly once.
func TestCrashes(t *testing.T) {
	for commit := range 5 {
		w := grainstest.Strict(t, boards)
		w.CrashAt(commit)
		for game, r := range []Result{{"alice", 30}, {"bob", 50}, {"alice", 40}} {
			report(t, w, game, r)
		}
		top, err := Top.Call(t.Context(), w, season, struct{}{})
		if want := []Standing{{70, "alice"}, {50, "bob"}}; !slices.Equal(top, want) || err != nil {
			t.Errorf("crash at %d: got %v, %v; want %v", commit, top, err, want)
		}
		if games, err := History.Call(t.Context(), w, season, 0); len(games) != 3 || err != nil {
			t.Errorf("crash at %d: got the history %v, %v; want 3 games", commit, games, err)
		}
	}
}
