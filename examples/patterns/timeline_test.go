package main

import (
	"slices"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

// A user gets every post that is published after the user starts following the author, even across
// a power failure.
func TestTimeline(t *testing.T) {
	ctx, w := t.Context(), grainstest.New(t, NewAuthorKind(), NewTimelineKind())
	for _, step := range [][2]string{{"bob", "first"}, {"carol", "second"}} {
		must(t, AuthorAt(w, "alice").AddFollower(ctx, step[0]))
		must(t, AuthorAt(w, "alice").Publish(ctx, step[1]))
	}
	w.Crash()
	w.Settle()
	for user, want := range map[string][]string{"bob": {"first", "second"}, "carol": {"second"}} {
		if got, err := TimelineAt(w, user).Latest(ctx); !slices.Equal(got, want) {
			t.Errorf("%s has %q, %v; want %q", user, got, err, want)
		}
	}
}
