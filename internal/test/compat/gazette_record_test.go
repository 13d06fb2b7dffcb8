//go:build system && released

package compat

import (
	"fmt"
	"slices"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/compat/testdata/notes/gazette"
)

// startGazettes leaves an entry at a failing subscriber, and tasks that are done, failing, running and
// waiting for their grain.
func startGazettes(t *testing.T, c *client.Client) {
	t.Helper()
	callPublisher(t, c, gazette.Found, struct{}{})
	callPublisher(t, c, gazette.Publish, "a")
	callPublisher(t, c, gazette.Order, "done")
	awaitStatuses(t, c, publisher)
	callPublisher(t, c, gazette.Order, gazette.Failing, gazette.Running, gazette.Unreceived)
	awaitStatuses(t, c, publisher, "failed", "failed", "running")
	awaitStatuses(t, c, gazette.Broken, "failed")
	eventually(t, func() error { return compareEntries(t, c, gazette.Healthy, "a") })
}

// finishGazettes adds work that cannot start, because the grains are paused. The entry "b" is trimmed
// before it has been sent.
func finishGazettes(t *testing.T, c *client.Client) {
	t.Helper()
	callPublisher(t, c, gazette.Publish, "b", "c", "d")
	callPublisher(t, c, gazette.Order, "queued")
	callPublisher(t, c, gazette.Schedule, struct{}{})
	checkGazettes(t, c)
}

func callPublisher[Q, A any](t *testing.T, c *client.Client, method grains.WriteMethod[Q, A], requests ...Q) {
	t.Helper()
	for _, request := range requests {
		_, err := method.Call(t.Context(), c, publisher, request)
		must(t, err)
	}
}

// awaitStatuses waits until the sorted statuses of a gazette's messages are the given ones.
func awaitStatuses(t *testing.T, c *client.Client, key string, want ...string) {
	t.Helper()
	eventually(t, func() error {
		var got []string
		for _, m := range gazetteMessages(t, c, key) {
			got = append(got, m.Status)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("the messages of %s are %q, want %q", key, got, want)
		}
		return nil
	})
}
