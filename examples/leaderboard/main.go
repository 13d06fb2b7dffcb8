// Command leaderboard runs a node with leaderboards for any number of players. Each board is one
// grain that keeps its players in tables and its results in a feed, so a call reads and writes only
// the entries that it needs.
//
//	go run ./examples/leaderboard
//	quern grain call Board/Report season-4 '{"Player":"alice","Points":30}'
//	quern grain call Board/Top season-4
package main

import (
	"iter"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

const (
	topPlayers    = 10
	neighbors     = 2 // on each side of a player
	historyPage   = 20
	historyLength = 100_000
	maxNameBytes  = 64
	maxPoints     = 1_000_000 // per game

	BadResult = failure.Refusal("BAD_RESULT")
	NoPlayer  = failure.Refusal("NO_PLAYER")
)

// Board is the state of a leaderboard. It holds only the data that does not grow. The grain's key
// is the board's name.
type Board struct {
	Record Result // the best result of a single game
}

// Result is the number of points that a player won in one game.
type Result struct {
	Player string
	Points int64
}

// Standing is a player's total. As the key of a table, a Standing is ordered field by field: by
// points, and then by name.
type Standing struct {
	Points int64
	Player string
}

// Game is a result in the history. Games are numbered from 1.
type Game struct {
	Number uint64
	At     time.Time
	Result Result
}

var (
	// Totals maps each player to their points, and Ranking orders the players. A turn changes both
	// tables or neither, so they always agree.
	Totals  = grains.NewTable[string, int64]("Board", "totals")
	Ranking = grains.NewTable[Standing, struct{}]("Board", "ranking")
	Results = grains.NewFeed[Result]("Board", "results")

	Report  = grains.Write[Result, int64]("Board", "Report") // returns the player's new total
	Top     = grains.Read[struct{}, []Standing]("Board", "Top")
	Around  = grains.Read[string, []Standing]("Board", "Around")
	History = grains.Read[uint64, []Game]("Board", "History")
)

// Report adds the result of a game to the player's total.
func (b *Board) Report(t *grains.Turn, r Result) (int64, error) {
	if r.Player == "" || len(r.Player) > maxNameBytes {
		return 0, BadResult.Refuse("the player's name has %d bytes, want 1 to %d", len(r.Player), maxNameBytes)
	}
	if r.Points < 0 || r.Points > maxPoints {
		return 0, BadResult.Refuse("%d points, want 0 to %d", r.Points, maxPoints)
	}
	total, ranked := Totals.Get(t, r.Player)
	if ranked {
		Ranking.Delete(t, Standing{total, r.Player})
	}
	total += r.Points
	Totals.Put(t, r.Player, total)
	Ranking.Put(t, Standing{total, r.Player}, struct{}{})

	Results.Append(t, r)
	Results.Trim(t, historyLength)
	if r.Points > b.Record.Points {
		b.Record = r
	}
	return total, nil
}

// Top returns the ten best players, the best one first.
func (*Board) Top(v *grains.View, _ struct{}) ([]Standing, error) {
	return first(topPlayers, Ranking.Backward(v)), nil
}

// Around returns a player and the player's neighbors in the ranking, the best one first.
func (*Board) Around(v *grains.View, player string) ([]Standing, error) {
	total, ranked := Totals.Get(v, player)
	if !ranked {
		return nil, NoPlayer.Refuse("%q has not played yet", player)
	}
	own := Standing{total, player}
	around := first(1+neighbors, Ranking.From(v, own)) // ascends, and starts with the player
	slices.Reverse(around)
	return append(around, first(neighbors, Ranking.Before(v, own))...), nil
}

// History returns a page of games, the latest one first. If the argument before is not 0, only
// games with lower numbers are returned. To get the next page, pass the last number of this page.
func (*Board) History(v *grains.View, before uint64) ([]Game, error) {
	if before == 0 {
		before = Results.Last(v) + 1
	}
	var games []Game
	for e := range Results.Before(v, before) {
		if games = append(games, Game{e.Seq, e.Time, e.Value}); len(games) == historyPage {
			break
		}
	}
	return games, nil
}

// The function first returns the first n standings. It stops iterating after those standings, so
// the rest of the table is not read.
func first(n int, standings iter.Seq2[Standing, struct{}]) []Standing {
	var found []Standing
	for s := range standings {
		if found = append(found, s); len(found) == n {
			break
		}
	}
	return found
}

var boards = grains.New("Board",
	grains.OnWrite(Report, (*Board).Report),
	grains.OnRead(Top, (*Board).Top),
	grains.OnRead(Around, (*Board).Around),
	grains.OnRead(History, (*Board).History),
).Keeps(Totals, Ranking, Results)

func main() { serve.Main(boards) }
