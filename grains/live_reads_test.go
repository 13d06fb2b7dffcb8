package grains_test

import (
	"errors"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
)

func TestWatchRunsOnlyAfterChangesToWhatItHasRead(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		var (
			add   = grains.Write[string, int]("Chat", "Add")
			count = grains.Read[string, int]("Chat", "Count")
			feeds = map[string]grains.Feed[int]{"history": grains.NewFeed[int]("Chat", "history"), "tokens": grains.NewFeed[int]("Chat", "tokens")}
			runs  atomic.Int32
		)
		n.Deploy(grains.New("Chat",
			grains.OnWrite(add, func(base *int, t *grains.Turn, to string) (int, error) {
				if to == "state" {
					*base += 100
				} else {
					feeds[to].Append(t, 0)
				}
				return 0, nil
			}),
			grains.OnRead(count, func(base *int, v *grains.View, of string) (int, error) {
				if of == "history" {
					runs.Add(1)
				}
				return *base + feeds[of].Len(v), nil
			}),
		).Keeps(feeds["history"], feeds["tokens"]))
		change := func(names ...string) {
			for _, name := range names {
				if _, err := add.Call(t.Context(), n, "k", name); err != nil {
					t.Fatal(err)
				}
				bubble.Pass(time.Second)
			}
		}
		watch := func(of string) *listener {
			defer bubble.Pass(time.Second)
			return listen(count.Watch(t.Context(), n, "k", of), strconv.Itoa)
		}
		change("state")
		history, tokens := watch("history"), watch("tokens")
		change("tokens", "tokens", "history", "tokens", "state", "tokens")
		if runs.Load() != 3 {
			t.Errorf("the method has run %d times for 3 replies", runs.Load())
		}
		late := watch("history")
		change("tokens", "history")
		for l, want := range map[*listener][]string{
			history: {"100", "101", "201", "202"},
			tokens:  {"100", "101", "102", "103", "203", "204", "205"},
			late:    {"201", "202"},
		} {
			l.mu.Lock()
			if !slices.Equal(l.seen, want) {
				t.Errorf("a watcher has seen %v, want %v", l.seen, want)
			}
			l.mu.Unlock()
		}
	})
}

func TestPurgeEndsFollowers(t *testing.T) {
	t.Parallel()
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		say, events := grains.Write[string, int]("Chat", "Say"), grains.NewFeed[string]("Chat", "events").Public()
		n.Deploy(grains.New("Chat", grains.OnWrite(say, func(_ *int, t *grains.Turn, text string) (int, error) {
			if text == "purge" {
				t.Purge()
			} else {
				events.Append(t, text)
			}
			return 0, nil
		})).Keeps(events))
		says := func(text string) {
			if _, err := say.Call(t.Context(), n, "k", text); err != nil {
				t.Fatal(err)
			}
			bubble.Pass(100 * time.Millisecond)
		}
		text := func(e grains.Entry[string]) string { return e.Value }
		says("secret")
		waiting := listen(events.Follow(t.Context(), n, "k", 0), text)
		resume := make(chan struct{})
		busy := listen(events.Follow(t.Context(), n, "k", 0), func(grains.Entry[string]) string { <-resume; return "" })
		bubble.Pass(time.Second)
		says("purge")
		close(resume)
		later := listen(events.Follow(t.Context(), n, "k", 0), text)
		says("new")
		for l, want := range map[*listener]error{waiting: failure.Purged, busy: failure.Purged, later: nil} {
			l.mu.Lock()
			if !errors.Is(l.err, want) || (want == nil && !slices.Equal(l.seen, []string{"new"})) {
				t.Errorf("a follower has seen %q and %v, want %v", l.seen, l.err, want)
			}
			l.mu.Unlock()
		}
	})
}
