//go:build system

package compat

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// publisher is the key of the gazette that has the collections, tasks and periodic reminders.
const publisher = "times"

// recordedGazette returns the contents of the publisher at the end of a recording.
func recordedGazette() gazette.Contents {
	return gazette.Contents{
		Results: []string{"done at once"},
		Prices:  []string{"{-44 ides} 4", "{2030 née} 3"},
		Issues:  []string{"3c", "4d"},
	}
}

// compareGazette returns an error unless a gazette has the given contents.
func compareGazette(t *testing.T, c *client.Client, key string, want gazette.Contents) error {
	t.Helper()
	got, err := gazette.Get.Call(t.Context(), c, key, struct{}{})
	must(t, err)
	if !reflect.DeepEqual(got, want) {
		return fmt.Errorf("the gazette %s has %+v, want %+v", key, got, want)
	}
	return nil
}

// compareEntries returns an error unless a subscriber has received exactly the given entries.
func compareEntries(t *testing.T, c *client.Client, key string, want ...string) error {
	t.Helper()
	return compareGazette(t, c, key, gazette.Contents{Entries: want})
}

func gazetteMessages(t *testing.T, c *client.Client, key string) (all []message) {
	t.Helper()
	callBuiltIn(t, c, invoke.GrainRead, "Gazette", key, invoke.GrainMessages, "", &all)
	return all
}

// checkGazettes checks that the paused gazettes are as the release left them, and that a cursor from
// the release still works.
func checkGazettes(t *testing.T, c *client.Client) {
	t.Helper()
	must(t, compareGazette(t, c, publisher, recordedGazette()))
	must(t, compareEntries(t, c, gazette.Healthy, "a"))
	must(t, compareEntries(t, c, gazette.Broken))

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var next string
	for entry, err := range gazette.Issues.Follow(ctx, c, publisher, 3) {
		must(t, err)
		next = entry.Value
		break
	}
	if next != "d" {
		t.Errorf("the entry after the cursor 3 is %q, want d", next)
	}
}

// deliverGazettes checks that every pending entry, task result and tick of the resumed gazettes
// arrives once, and that the subscriptions and the periodic reminders continue.
func deliverGazettes(t *testing.T, c *client.Client) {
	t.Helper()
	seq, err := gazette.Publish.Call(t.Context(), c, publisher, "e")
	must(t, err)
	want := recordedGazette()
	want.Issues = []string{"4d", fmt.Sprint(seq, "e")}
	want.Results = []string{"done at once", "failing later", "queued later", "running later", "unreceived at once"}
	want.Ticks = []string{"every"}
	eventually(t, func() error {
		var pending []string
		for _, m := range gazetteMessages(t, c, publisher) {
			pending = append(pending, m.Name)
		}
		slices.Sort(pending)
		if !slices.Equal(pending, []string{"cron", "every"}) {
			return fmt.Errorf("the publisher has the messages %q, want its two periodic reminders", pending)
		}
		return errors.Join(
			compareGazette(t, c, publisher, want),
			compareEntries(t, c, gazette.Healthy, "a", "b", "c", "d", "e"),
			compareEntries(t, c, gazette.Broken, "a", "b", "c", "d", "e"))
	})
}
