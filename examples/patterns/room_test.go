package main

import (
	"errors"
	"fmt"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

// Only members can post, and their lines survive a crash.
func TestRoom(t *testing.T) {
	ctx, w := t.Context(), grainstest.Strict(t, rooms)
	if _, err := Post.Call(ctx, w, "lobby", Line{From: "alice", Text: "hello"}); !errors.Is(err, NotAMember) {
		t.Fatal(err)
	}
	if _, err := Join.Call(ctx, w, "lobby", "alice"); err != nil {
		t.Fatal(err)
	}
	for i := range uint64(105) {
		if seq, err := Post.Call(ctx, w, "lobby", Line{From: "alice", Text: fmt.Sprint("line ", i+1)}); seq != i+1 || err != nil {
			t.Fatal(seq, err)
		}
	}
	w.Crash()
	page, err := History.Call(ctx, w, "lobby", 2)
	if err != nil || len(page) != 100 || page[0].Seq != 3 || page[99].Value.Text != "line 102" {
		t.Error(page, err)
	}
}
