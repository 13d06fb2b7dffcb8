package web

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// report has stored errors at all sorts of places.
type report struct {
	workflow.Status[int64]

	Steps   []workflow.Record `json:"steps"`
	Dead    map[int]workflow.DeadJob[int]
	Earlier *report
}

// Some protocols use base64, so the two texts can be recognized in any alignment.
var (
	privateText = regexp.MustCompile("xxxx|eHh4")
	publicText  = regexp.MustCompile("yyyy|eXl5")
)

func newReport() report {
	const private, public = "xxxxxx", "yyyyyy"
	failed := &workflow.Fault{Reason: "HANDLER_FAILED", Message: private}
	return report{
		Problem: private, Fault: failed, Result: 1<<62 + 1,
		Steps:   []workflow.Record{{Fault: &workflow.Fault{Refusal: "NO", Message: public}}, {Fault: failed}},
		Dead:    map[int]workflow.DeadJob[int]{1: {Fault: failed, Unreadable: private, Done: json.RawMessage(`"` + private + `"`)}},
		Earlier: &report{Cancel: failed},
	}
}

func wantConcealed(t *testing.T, response string) {
	t.Helper()
	if privateText.MatchString(response) || !publicText.MatchString(response) {
		t.Errorf("a browser got %s", response)
	}
}

func TestStoredErrorsAreConcealed(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		write := grains.Write[none, report]("Board", "Add")
		read := grains.Read[none, report]("Board", "Total")
		feed := grains.NewFeed[report]("Board", "clicks").Public()
		kind := grains.New("Board",
			grains.OnRead(read, func(*none, *grains.View, none) (report, error) { return newReport(), nil }),
			grains.OnWrite(write, func(_ *none, t *grains.Turn, _ none) (report, error) {
				feed.Append(t, newReport())
				return newReport(), nil
			})).Keeps(feed)
		node := openNode(t, kind)
		api := node.Web(write.Allow(grains.Anyone), read.Allow(grains.Anyone), feed.Allow(grains.Anyone))
		for range 2 { // the second reply is a stored result
			wantConcealed(t, post(t, api, "ann", "/Board/Add?key=ann", "{}", "Idempotency-Key", "one"))
		}
		wantConcealed(t, serveStream(api, p.request(t, "ann")).String())
		if got := serveStream(node.Handler(kind), p.request(t, "ann")).String(); !privateText.MatchString(got) {
			t.Errorf("a trusted client got %s", got)
		}
	})
}

func TestRouteConcealsStoredErrors(t *testing.T) {
	t.Parallel()
	for _, reply := range []any{newReport(), map[string]any{"all": []any{1, nil, new(newReport())}}, struct{ Data any }{newReport()}} {
		got := post(t, quern.JSON(func(http.ResponseWriter, *http.Request, none) (any, error) { return reply, nil }), "", "/", "{}")
		wantConcealed(t, got)
		if !strings.Contains(got, "4611686018427387905") {
			t.Errorf("a number has changed: %s", got)
		}
	}
}

func TestOnlyTheLogExplainsAMissingRoute(t *testing.T) {
	t.Parallel()
	var log stream
	api := openTenants(t, slog.New(slog.NewTextHandler(&log, nil)), nil).Web()
	for range 2 {
		if closed, misspelled := post(t, api, "", "/Board/Wipe?key=a", "{}"), post(t, api, "", "/Board/Wype?key=a", "{}"); closed != misspelled {
			t.Errorf("a client can tell %s from %s", closed, misspelled)
		}
	}
	for _, want := range []string{`Board/Wipe err="it exists, but has no route`, "Board has no handler for Wype"} {
		if strings.Count(log.String(), want) != 1 {
			t.Errorf("want %q once in the log: %s", want, &log)
		}
	}
}
