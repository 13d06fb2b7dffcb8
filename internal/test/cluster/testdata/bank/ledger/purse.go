package ledger

import "github.com/quern-io/quern/grains"

// Purse is the state of a grain whose replies differ for each call, so that a repeated transaction cannot go unnoticed.
type Purse struct {
	Coins int64
	// Moves counts the calls of Fill.
	Moves int64
}

var (
	// Fill adds coins to a purse, or takes them, and returns the new state.
	Fill = grains.Write[int64, Purse]("Purse", "Fill")
	// Count returns the state.
	Count = grains.Read[struct{}, Purse]("Purse", "Count")
)

// Purses is the kind of purses.
var Purses = grains.New("Purse", grains.OnWrite(Fill, (*Purse).fill), grains.OnRead(Count, (*Purse).count))

func (p *Purse) fill(_ *grains.Turn, coins int64) (Purse, error) {
	p.Coins += coins
	p.Moves++
	return *p, nil
}

func (p *Purse) count(*grains.View, struct{}) (Purse, error) { return *p, nil }
