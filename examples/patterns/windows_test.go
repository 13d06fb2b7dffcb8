package main

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/grains/grainstest"
)

func TestWindows(t *testing.T) {
	w := grainstest.New(t, NewTrafficKind())
	w.SetTime(w.Now().Truncate(time.Minute).Add(90 * time.Second))
	page := TrafficAt(w, "home")
	for age, want := range map[time.Duration]error{
		0: nil, 30 * time.Second: nil, 31 * time.Second: nil, 4 * time.Minute: nil, 5 * time.Minute: nil,
		time.Hour: BadTime, -2 * time.Minute: BadTime,
	} {
		if err := page.Visit(t.Context(), w.Now().Add(-age).In(time.FixedZone("", 19800))); !errors.Is(err, want) {
			t.Errorf("a visit of %v ago: got %v; want %v", age, err, want)
		}
	}
	w.Crash()
	for minutes, want := range []int{4, 3, 3, 3, 2, 0} {
		if got, err := page.Recent(t.Context()); got != want || err != nil {
			t.Errorf("after %d minutes: got %d, %v; want %d", minutes, got, err, want)
		}
		w.Advance(time.Minute)
	}
}
