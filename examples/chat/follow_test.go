package main

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// showLines shows each of the lobby's lines whose sequence number is greater than lastSeen.
func showLines(ctx context.Context, to handles.Invoker, lastSeen uint64, show func(Line)) error {
	for entry, err := range Lines.Follow(ctx, to, "lobby", lastSeen) {
		if err != nil {
			return err
		}
		show(entry.Value)
	}
	return nil
}

// showMembers shows the members of the lobby whenever they change.
func showMembers(ctx context.Context, to handles.Invoker, show func([]string)) error {
	for names, err := range RoomAt(to, "lobby").WatchWho(ctx) {
		if err != nil {
			return err
		}
		show(names)
	}
	return nil
}

func TestFollowAndWatchInGo(t *testing.T) {
	w := grainstest.Strict(t, NewRoomKind())
	waiting, joined := []string{"alice", "bob", "carol"}, []string{}
	ctx, stop := context.WithCancel(t.Context())
	err := showMembers(ctx, w, func(names []string) {
		if !slices.Equal(names, joined) {
			t.Errorf("got the members %q, want %q", names, joined)
		}
		if len(joined) == len(waiting) {
			stop()
			return
		}
		joined = waiting[:len(joined)+1]
		must(t, RoomAt(w, "lobby").Join(grains.WithUser(ctx, joined[len(joined)-1])))
	})
	if !errors.Is(err, failure.Canceled) {
		t.Errorf("the watch ended with %v", err)
	}

	var from []string
	ctx, stop = context.WithCancel(t.Context())
	defer stop()
	err = showLines(ctx, w, 1, func(line Line) {
		if from = append(from, line.From); line.From == "carol" {
			stop()
		}
	})
	if !slices.Equal(from, waiting[1:]) || !errors.Is(err, failure.Canceled) {
		t.Errorf("got lines from %q, then %v", from, err)
	}
}
