package main

import (
	"slices"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

// A user gets every post that is published after the user starts following the author, even across
// a power failure.
func TestTimeline(t *testing.T) {
	ctx, w := t.Context(), grainstest.Strict(t, authors, timelines)
	for _, step := range [][2]string{{"bob", "first"}, {"carol", "second"}} {
		if _, err := AddFollower.Call(ctx, w, "alice", step[0]); err != nil {
			t.Fatal(err)
		}
		if _, err := Publish.Call(ctx, w, "alice", step[1]); err != nil {
			t.Fatal(err)
		}
	}
	w.Crash()
	w.Settle()
	for user, want := range map[string][]string{"bob": {"first", "second"}, "carol": {"second"}} {
		if got, err := Unread.Call(ctx, w, user, struct{}{}); !slices.Equal(got, want) {
			t.Errorf("%s has %q, %v; want %q", user, got, err, want)
		}
	}
}
