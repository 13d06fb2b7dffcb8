package main

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const day = 24 * time.Hour

// Login is the state of one browser's login. The grain's key is a random token.
type Login struct {
	User  string
	Until time.Time
}

// LoggedOut refuses a login that has expired, or that has never existed.
const LoggedOut = failure.Refusal("LOGGED_OUT")

var (
	Extend = grains.Write[string, struct{}]("Login", "Extend")
	Expire = grains.Write[struct{}, struct{}]("Login", "Expire")
	Who    = grains.Read[struct{}, string]("Login", "Who")
)

// Extend makes the login last for another day. The new reminder replaces the old one.
func (l *Login) Extend(t *grains.Turn, user string) (none struct{}, _ error) {
	l.User = user
	l.Until = t.Now().Add(day)
	Expire.Send(t, t.Key(), none, grains.At(l.Until), grains.Named("expire"))
	return none, nil
}

// Expire deletes the grain with its collections.
func (*Login) Expire(t *grains.Turn, none struct{}) (struct{}, error) {
	t.Delete()
	return none, nil
}

// Who checks the time itself, because a reminder can be late.
func (l *Login) Who(t *grains.View, _ struct{}) (string, error) {
	if !t.Now().Before(l.Until) {
		return "", LoggedOut
	}
	return l.User, nil
}

var logins = grains.New("Login",
	grains.OnWrite(Extend, (*Login).Extend),
	grains.OnWrite(Expire, (*Login).Expire).Internal(),
	grains.OnRead(Who, (*Login).Who))

// Meter is the state of one sensor, whose data is in its collections.
type Meter struct{}

// Reading is a value that a sensor has measured. Readings may arrive in any order.
type Reading struct {
	At    time.Time
	Watts int
}

var (
	Record = grains.Write[Reading, struct{}]("Meter", "Record")
	Sizes  = grains.Read[struct{}, [2]int]("Meter", "Sizes")
)

var (
	Events   = grains.NewFeed[Reading]("Meter", "events").KeepFor(90 * day)
	Readings = grains.NewTable[time.Time, int]("Meter", "readings")
)

// Record also removes some of the readings that are older than a week.
func (*Meter) Record(t *grains.Turn, r Reading) (none struct{}, _ error) {
	Events.Append(t, r)
	Readings.Put(t, r.At, r.Watts)
	Readings.DeleteBefore(t, t.Now().Add(-7*day), 100)
	return none, nil
}

// Sizes returns the numbers of events and readings.
func (*Meter) Sizes(t *grains.View, _ struct{}) ([2]int, error) {
	return [2]int{Events.Len(t), Readings.Len(t)}, nil
}

var meters = grains.New("Meter",
	grains.OnWrite(Record, (*Meter).Record),
	grains.OnRead(Sizes, (*Meter).Sizes),
).Keeps(Events, Readings)
