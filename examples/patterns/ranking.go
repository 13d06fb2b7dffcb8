package main

import "github.com/quern-io/quern/grains"

// Board ranks the players of one season.
//
//quern:kind
type Board struct{}

// Score is ordered by its points first.
type Score struct {
	Points int64
	Player string
}

var (
	Points  = grains.NewTable[string, int64](BoardKind, "points")
	Ranking = grains.NewTable[Score, struct{}](BoardKind, "ranking")
)

// Add gives points to a player, and moves the player in the ranking.
func (*Board) Add(t *grains.Turn, s Score) {
	old, _ := Points.Get(t, s.Player)
	Points.Put(t, s.Player, old+s.Points)
	Ranking.Delete(t, Score{old, s.Player})
	Ranking.Put(t, Score{old + s.Points, s.Player}, struct{}{})
}

// Top returns the ten best players.
func (*Board) Top(t *grains.View) (top []Score) {
	for s := range Ranking.Backward(t) {
		if top = append(top, s); len(top) == 10 {
			break
		}
	}
	return top
}
