package main

import (
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestRepeatedLinesCountOnce(t *testing.T) {
	w := grainstest.New(t, kinds()...)
	say := func(user string, drafts ...Draft) error {
		return RoomAt(w, "lobby").Say(grains.WithUser(t.Context(), user), drafts)
	}
	one, two := Draft{Client: "c", Number: 1, Text: "one"}, Draft{Client: "c", Number: 2, Text: "two"}
	if err := errors.Join(say("ann", one), say("ann", one, two), say("ann", one), say("bob", one)); err != nil {
		t.Fatal(err)
	}
	if err := say("", one); !errors.Is(err, NotAdmitted) {
		t.Errorf("an anonymous line got %v", err)
	}
	want := []Line{{one, "ann"}, {two, "ann"}, {one, "bob"}}
	var got []Line
	for entry, err := range Lines.Follow(t.Context(), w, "lobby", 0) {
		if err != nil {
			t.Fatal(err)
		}
		if got = append(got, entry.Value); len(got) == len(want) {
			break
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the lines are %v, want %v", got, want)
	}
}

func TestNumbersOutlastTheirLinesAndThenExpire(t *testing.T) {
	count := grains.Read[struct{}, [2]int](RoomKind, "Count")
	w := grainstest.New(t, NewRoomKind(grains.OnRead(count, func(_ *Room, v *grains.View, _ struct{}) ([2]int, error) {
		return [2]int{Lines.Len(v), LastNumbers.Len(v)}, nil
	})))
	for range 24 { // one of these hours begins a day
		if err := RoomAt(w, "lobby").Say(grains.WithUser(t.Context(), "ann"), []Draft{{Client: "c", Number: 1}}); err != nil {
			t.Fatal(err)
		}
		if got, err := count.Call(t.Context(), w, "lobby", struct{}{}); got != [2]int{1, 1} || err != nil {
			t.Fatalf("the room has %v lines and numbers: %v", got, err)
		}
		w.Advance(day / 23 * 99 / 100)
	}
	w.Advance(2 * day)
	if got, err := count.Call(t.Context(), w, "lobby", struct{}{}); got != [2]int{} || err != nil {
		t.Errorf("after three days, the room has %v lines and numbers: %v", got, err)
	}
}
