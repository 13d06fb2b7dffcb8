package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestOnlyMembersPost(t *testing.T) {
	ctx, w := t.Context(), grainstest.Strict(t, rooms)
	post := func(line Line, want error) {
		t.Helper()
		if _, err := Post.Call(grains.WithUser(ctx, line.From), w, "lobby", line.Text); !errors.Is(err, want) {
			t.Errorf("posting %.60v: got %v, want %v", line, err, want)
		}
	}
	post(Line{From: "alice", Text: "hello"}, NotAMember)
	for _, name := range []string{"bob", "alice", "alice"} {
		_, err := Join.Call(grains.WithUser(ctx, name), w, "lobby", struct{}{})
		must(t, err)
	}
	post(Line{From: "alice", Text: "hello"}, nil)
	post(Line{From: "alice", Text: " \n"}, BadText)
	post(Line{From: "alice", Text: strings.Repeat("é", maxText+1)}, BadText)
	_, err := Leave.Call(grains.WithUser(ctx, "alice"), w, "lobby", struct{}{})
	must(t, err)
	post(Line{From: "alice", Text: "hello"}, NotAMember)

	if names, err := Who.Call(ctx, w, "lobby", struct{}{}); !slices.Equal(names, []string{"bob"}) || err != nil {
		t.Errorf("got the members %q, %v; want only bob", names, err)
	}
	page, err := History.Call(ctx, w, "lobby", 0)
	must(t, err)
	var got []Line
	for _, entry := range page {
		got = append(got, entry.Value)
	}
	if want := []Line{{"bob", "", "joined"}, {"alice", "", "joined"}, {"alice", "hello", ""}, {"alice", "", "left"}}; !slices.Equal(got, want) {
		t.Errorf("got the lines %q, want %q", got, want)
	}
}

func TestHistoryPages(t *testing.T) {
	ctx, w := t.Context(), grainstest.Strict(t, rooms)
	const lines = historyPage + 3
	for i := range lines {
		_, err := Join.Call(grains.WithUser(ctx, fmt.Sprint("user-", i)), w, "lobby", struct{}{})
		must(t, err)
	}
	for before, want := range map[uint64][2]uint64{0: {4, lines}, 4: {1, 3}} {
		page, err := History.Call(ctx, w, "lobby", before)
		must(t, err)
		if got := [2]uint64{page[0].Seq, page[len(page)-1].Seq}; got != want {
			t.Errorf("before %d: got the range %v, want %v", before, got, want)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
