package main

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestLoginExpires(t *testing.T) {
	w := grainstest.New(t, NewLoginKind())
	stored := func() (n int) {
		for _, err := range grains.All[Login](t.Context(), w, LoginKind, grains.Range[string]{}) {
			if err != nil {
				t.Fatal(err)
			}
			n++
		}
		return n
	}
	write(t, w, LoginMethods.Extend, "first", "token", "alice")
	w.Advance(day / 2)
	write(t, w, LoginMethods.Extend, "second", "token", "alice")
	w.Crash()

	w.Advance(day - time.Millisecond)
	if user, err := LoginAt(w, "token").Who(t.Context()); user != "alice" || err != nil || stored() != 1 {
		t.Errorf("just before the end: got %q, %v", user, err)
	}
	w.Advance(time.Millisecond)
	if _, err := LoginAt(w, "token").Who(t.Context()); !errors.Is(err, LoggedOut) || stored() != 0 {
		t.Errorf("at the end: got %v, and %d stored logins", err, stored())
	}
}

func TestMeterForgets(t *testing.T) {
	w := grainstest.New(t, NewMeterKind())
	wantSizes := func(want [2]int) {
		t.Helper()
		if got, err := MeterAt(w, "roof").Sizes(t.Context()); got != want || err != nil {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}
	write(t, w, MeterMethods.Record, "first", "roof", Reading{w.Now(), 10})
	w.Advance(8 * day)
	write(t, w, MeterMethods.Record, "second", "roof", Reading{w.Now(), 20})
	wantSizes([2]int{2, 1})
	w.Advance(82 * day)
	wantSizes([2]int{1, 0})
	for i := range 2 { // the key stores no result, so both calls run
		write(t, w, MeterMethods.Report, "same", "roof", Reading{w.Now().Add(time.Duration(i)), 30})
	}
	wantSizes([2]int{1, 2})
	if page, err := MeterAt(w, "roof").History(t.Context(), 0); len(page) != 1 || page[0].Value.Watts != 20 || err != nil {
		t.Errorf("got the events %v, %v; want only the second", page, err)
	}
}
