package main

import (
	"math"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Courier is the state of one courier. The grain's key is the courier's name.
//
//quern:kind
type Courier struct {
	Name  string
	Last  Position
	Score Score
}

// Point is a place in the city, in meters from its northwest corner.
type Point struct{ X, Y int }

// Position is a reading from a courier's phone.
type Position struct {
	Point

	At time.Time
}

// Score is ordered by the deliveries first.
type Score struct {
	Deliveries int64
	Km         float64
}

// BadTime refuses a position from the future, which would hide all positions until then.
const BadTime = failure.Refusal("BAD_TIME")

// Positions has the places where a courier has recently been.
var Positions = grains.NewTable[time.Time, Point](CourierKind, "positions").KeepFor(10 * time.Second)

// Report moves the courier. It ignores a position that is repeated or late.
//
//quern:repeatable
//quern:refuses BadTime
func (c *Courier) Report(t *grains.Turn, p Position) error {
	if p.At.After(t.Now().Add(time.Minute)) {
		return BadTime.Refuse("the phone's clock is more than a minute ahead")
	}
	if !p.At.After(c.Last.At) {
		return nil
	}
	if !c.Last.At.IsZero() {
		c.Score.Km += math.Hypot(float64(p.X-c.Last.X), float64(p.Y-c.Last.Y)) / 1000
	}
	c.Name, c.Last = t.Key(), p
	Positions.Put(t, p.At, p.Point)
	return nil
}

// Trail returns the courier's recent positions, oldest first.
func (*Courier) Trail(v *grains.View) (trail []Point) {
	for _, point := range Positions.All(v) {
		trail = append(trail, point)
	}
	return trail
}

// Credit counts a delivery.
//
//quern:internal
func (c *Courier) Credit(*grains.Turn) { c.Score.Deliveries++ }

// ByScore is the leaderboard.
//
//quern:index
func (c *Courier) ByScore() Score { return c.Score }
