package main

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Traffic counts the visits of one page in each minute of the last hour.
//
//quern:kind
type Traffic struct{}

// BadTime refuses a visit whose minute is no longer kept, or whose sender has a wrong clock.
const BadTime = failure.Refusal("BAD_TIME")

// Minutes has the number of visits under the start of each minute.
var Minutes = grains.NewTable[time.Time, int](TrafficKind, "minutes").KeepFor(time.Hour)

// Visit counts a visit in the minute in which it happened, even if it arrives late.
func (*Traffic) Visit(t *grains.Turn, at time.Time) error {
	minute, oldest := at.Truncate(time.Minute), t.Now().Add(-time.Hour)
	if minute.Before(oldest) || at.After(t.Now().Add(time.Minute)) {
		return BadTime
	}
	visits, _ := Minutes.Get(t, minute)
	Minutes.Put(t, minute, visits+1)
	return nil
}

// Recent returns the visits of this minute and of the four before it.
func (*Traffic) Recent(t *grains.View) (sum int) {
	for _, visits := range Minutes.From(t, t.Now().Truncate(time.Minute).Add(-4*time.Minute)) {
		sum += visits
	}
	return sum
}
