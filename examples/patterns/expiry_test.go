package main

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestLoginExpires(t *testing.T) {
	w := grainstest.Strict(t, logins)
	stored := func() (n int) {
		for _, err := range grains.All[Login](t.Context(), w, "Login", grains.Range[string]{}) {
			if err != nil {
				t.Fatal(err)
			}
			n++
		}
		return n
	}
	write(t, w, Extend, "first", "token", "alice")
	w.Advance(day / 2)
	write(t, w, Extend, "second", "token", "alice")
	w.Crash()

	w.Advance(day - time.Millisecond)
	if user, err := Who.Call(t.Context(), w, "token", struct{}{}); user != "alice" || err != nil || stored() != 1 {
		t.Errorf("just before the end: got %q, %v", user, err)
	}
	w.Advance(time.Millisecond)
	if _, err := Who.Call(t.Context(), w, "token", struct{}{}); !errors.Is(err, LoggedOut) || stored() != 0 {
		t.Errorf("at the end: got %v, and %d stored logins", err, stored())
	}
}

func TestMeterForgets(t *testing.T) {
	w := grainstest.Strict(t, meters)
	wantSizes := func(want [2]int) {
		t.Helper()
		if got, err := Sizes.Call(t.Context(), w, "roof", struct{}{}); got != want || err != nil {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}
	write(t, w, Record, "first", "roof", Reading{w.Now(), 10})
	w.Advance(8 * day)
	write(t, w, Record, "second", "roof", Reading{w.Now(), 20})
	wantSizes([2]int{2, 1})
	w.Advance(82 * day)
	wantSizes([2]int{1, 1})
}
