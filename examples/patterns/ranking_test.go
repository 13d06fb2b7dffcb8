package main

import (
	"slices"
	"strconv"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

func TestRanking(t *testing.T) {
	w := grainstest.New(t, NewBoardKind())
	var scores []Score
	for i, player := range "abcdefghijkl" {
		scores = append(scores, Score{int64(i), string(player)})
	}
	for i, s := range append(scores, Score{20, "a"}, Score{-30, "l"}, Score{1, "j"}, Score{0, "k"}) {
		write(t, w, BoardMethods.Add, strconv.Itoa(i), "spring", s)
	}
	w.Crash()
	want := []Score{{20, "a"}, {10, "k"}, {10, "j"}, {8, "i"}, {7, "h"}, {6, "g"}, {5, "f"}, {4, "e"}, {3, "d"}, {2, "c"}}
	if got, err := BoardAt(w, "spring").Top(t.Context()); !slices.Equal(got, want) || err != nil {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
