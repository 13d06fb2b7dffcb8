//go:build system

package e2e

import (
	"net/http"
	"strings"
	"testing"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestTimedCursors resumes streams with the cursors that they were given, and with cursors from
// another history of the feed.
func TestTimedCursors(t *testing.T) {
	t.Parallel()
	const path, lost = "/Wall/notes?key=k", "1@2001-02-03T04:05:06.789Z"
	n := webNode(t, "")
	stub := grainStub(t, n)
	in := &quernv1.GrainServiceFollowRequest{Key: "k", Kind: "Wall", Feed: "notes"}
	follow := func() (*quernv1.GrainServiceFollowResponse, error) {
		stream, err := stub.Follow(t.Context(), in)
		if err != nil {
			return nil, err
		}
		return stream.Recv()
	}
	pinNotes(t, n, "k", "one")
	browser, library := getEvents(t, n, path), getEvents(t, n, path+"&ids=timed")
	browser.expectNote(1, "one")
	browser.block()
	library.next()
	if !strings.HasPrefix(browser.lastID, "1@") || library.lastID != browser.lastID {
		t.Fatalf("the clients would resume from %q and %q, want entry 1 and its time", browser.lastID, library.lastID)
	}
	first, err := follow()
	if err != nil || first.GetCursorTime() == nil {
		t.Fatalf("got %v, %v; want a cursor with a time", first, err)
	}

	pinNotes(t, n, "k", "two")
	getEvents(t, n, path, "Last-Event-ID", browser.lastID).expectNote(2, "two")
	getEvents(t, n, path, "Last-Event-ID", lost).expectFailure("CURSOR_AHEAD", "end")
	getEvents(t, n, path+"&after="+lost).expectFailure("CURSOR_AHEAD", "end")
	getEvents(t, n, path+"&after=1@noon").expectStatus(http.StatusBadRequest, "INVALID_CURSOR")
	getEvents(t, n, path+"&ids=long").expectStatus(http.StatusBadRequest, "INVALID_FIELD")

	in.After, in.AfterTime = first.GetCursor(), first.GetCursorTime()
	if next, err := follow(); err != nil || next.GetCursor() != 2 {
		t.Errorf("got %v, %v; want entry 2", next, err)
	}
	in.AfterTime.Seconds--
	if _, err := follow(); err == nil || !strings.Contains(err.Error(), "a restore or an import") {
		t.Errorf("a cursor from another history got %v", err)
	}
}
