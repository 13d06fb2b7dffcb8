package main

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const day = 24 * time.Hour

// Login is the state of one browser's login. The grain's key is a random token.
//
//quern:kind
type Login struct{ User string }

// LoggedOut refuses a login that has expired, or that has never existed.
const LoggedOut = failure.Refusal("LOGGED_OUT")

// Extend makes the login last for another day.
func (l *Login) Extend(t *grains.Turn, user string) {
	l.User = user
	t.ExpireAt(t.Now().Add(day))
}

// Who finds the zero state once the login has expired.
func (l *Login) Who(*grains.View) (string, error) {
	if l.User == "" {
		return "", LoggedOut
	}
	return l.User, nil
}

// Meter is the state of one sensor, whose data is in its collections.
//
//quern:kind
type Meter struct{}

// Reading is a value that a sensor has measured. Readings may arrive in any order.
type Reading struct {
	At    time.Time
	Watts int
}

var (
	Events   = grains.NewFeed[Reading](MeterKind, "events").KeepFor(90 * day)
	Readings = grains.NewTable[time.Time, int](MeterKind, "readings").KeepFor(7 * day)
)

// Record stores a reading in both collections.
func (*Meter) Record(t *grains.Turn, r Reading) {
	Events.Append(t, r)
	Readings.Put(t, r.At, r.Watts)
}

// History returns up to 100 events that follow the given sequence number.
func (*Meter) History(t *grains.View, after uint64) (page []grains.Entry[Reading]) {
	for entry := range Events.After(t, after) {
		if page = append(page, entry); len(page) == 100 {
			break
		}
	}
	return page
}

// Sizes returns the numbers of events and readings.
func (*Meter) Sizes(t *grains.View) [2]int {
	return [2]int{Events.Len(t), Readings.Len(t)}
}

// Report stores a reading under its own time, so a retry does no harm, however late it is.
//
//quern:repeatable
func (*Meter) Report(t *grains.Turn, r Reading) {
	Readings.Put(t, r.At, r.Watts)
}
