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
	ctx, w := t.Context(), grainstest.Strict(t, NewRoomKind())
	post := func(line Line, want error) {
		t.Helper()
		if _, err := RoomAt(w, "lobby").Post(grains.WithUser(ctx, line.From), line.Text); !errors.Is(err, want) {
			t.Errorf("posting %.60v: got %v, want %v", line, err, want)
		}
	}
	post(Line{From: "alice", Text: "hello"}, NotAMember)
	for _, name := range []string{"bob", "alice", "alice"} {
		must(t, RoomAt(w, "lobby").Join(grains.WithUser(ctx, name)))
	}
	post(Line{From: "alice", Text: "hello"}, nil)
	post(Line{From: "alice", Text: " \n"}, BadText)
	post(Line{From: "alice", Text: strings.Repeat("é", maxText+1)}, BadText)
	must(t, RoomAt(w, "lobby").Leave(grains.WithUser(ctx, "alice")))
	post(Line{From: "alice", Text: "hello"}, NotAMember)

	if names, err := RoomAt(w, "lobby").Who(ctx); !slices.Equal(names, []string{"bob"}) || err != nil {
		t.Errorf("got the members %q, %v; want only bob", names, err)
	}
	page, err := RoomAt(w, "lobby").History(ctx, 0)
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
	ctx, w := t.Context(), grainstest.Strict(t, NewRoomKind())
	const lines = historyPage + 3
	for i := range lines {
		must(t, RoomAt(w, "lobby").Join(grains.WithUser(ctx, fmt.Sprint("user-", i))))
	}
	for before, want := range map[uint64][2]uint64{0: {4, lines}, 4: {1, 3}} {
		page, err := RoomAt(w, "lobby").History(ctx, before)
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
