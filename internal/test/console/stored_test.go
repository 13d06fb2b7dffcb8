//go:build long

package console

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/workflow"
)

type slot struct {
	At   time.Time
	Room string
	Seat int
}

var (
	future    = time.Date(2130, 1, 2, 3, 4, 5, 0, time.UTC)
	longError = strings.Repeat("while trying again, ", 15) + "the disk was full"

	plan     = grains.Write[struct{}, struct{}]("Diary", "Plan")
	ring     = grains.Write[bool, struct{}]("Diary", "Ring")
	readRows = grains.Read[int, []slot]("Diary", "Rows")
	byTime   = grains.NewTable[time.Time, int]("Diary", "byTime")
	bySlot   = grains.NewTable[slot, int]("Diary", "bySlot")
	exports  = workflow.NewQueue[int, int]("Exports")
	report   = workflow.New[int, int]("Report")
	render   = workflow.NewStep[int, int]("Render")
)

// diaries returns kinds that store things that are easy to overlook.
func diaries() []*grains.Kind {
	fail := func(*workflow.Attempt, int) (int, error) { return 0, failure.Refusal("BROKEN").Refuse("%s", longError) }
	return []*grains.Kind{
		grains.New("Diary",
			grains.OnWrite(plan, func(notice *time.Duration, t *grains.Turn, _ struct{}) (struct{}, error) {
				*notice = 90 * time.Minute
				t.ExpireAt(future)
				for i := range 60 {
					at := future.Add(-time.Duration(i) * (time.Hour + time.Millisecond))
					ring.Send(t, t.Key(), false, grains.At(at))
					byTime.Put(t, at, i)
					bySlot.Put(t, slot{at, "hall, east", -i}, i)
				}
				ring.Send(t, t.Key(), true)
				return struct{}{}, nil
			}),
			grains.OnWrite(ring, func(_ *time.Duration, _ *grains.Turn, fails bool) (struct{}, error) {
				if fails {
					return struct{}{}, errors.New("the bell is stuck")
				}
				return struct{}{}, nil
			}),
			grains.OnRead(readRows, func(_ *time.Duration, _ *grains.View, n int) ([]slot, error) { return make([]slot, n), nil }),
		).Keeps(byTime, bySlot),
		exports.Kind(workflow.Limits{}, fail),
		report.Kind(render.Do, workflow.OnStep(render, fail)),
	}
}

// TestStoredDataIsVisible looks for an expiry, a stuck message among reminders, a job's time, and the ends of long errors.
func TestStoredDataIsVisible(t *testing.T) {
	t.Parallel()
	onOneAndThree(t, quern.Config{Shards: 4, Kinds: diaries()}, func(t *testing.T, n *quern.Node) {
		t.Helper()
		_, err := plan.Call(t.Context(), n, "ann", struct{}{})
		must(t, err)
		for i, at := range []time.Time{future, {}, {}} {
			_, err = exports.Add.Call(t.Context(), n, "all", workflow.Job[int]{ID: fmt.Sprint("job-", i), At: at})
			must(t, err)
		}
		_, err = report.Start.Call(t.Context(), n, "may", 0)
		must(t, err)
		b := newPage(t)
		unfold := func() { b.Run(`() => document.querySelectorAll("td details").forEach((one) => (one.open = true))`) }

		b.Open("http://" + n.HTTPAddr() + "/console/#/key?kind=Diary&key=ann")
		b.Shows("#expiry", `^Expires at 2130-01-02 03:04:05 UTC, in \d+ days`)
		b.Shows(".fields", `5400000000000 \(1 h 30 min, if it is a time.Duration\)`)
		b.Shows("#messages tbody", `^failed\s.*the bell is stuck`)
		b.Shows("main", "Showing 50 of 61 messages")
		b.audit("grain with an expiry")
		b.Use("Show more")
		b.Shows("#messages tbody", `(reminder\s.*){60}`)

		b.openKey("Exports", "all")
		b.Shows("#pending tbody", `^job-0\s+Waiting\s+until 2130-01-02 03:04:05 UTC`)
		b.Shows("#dead tbody", "job-1.*job-2")
		unfold()
		b.Shows("#dead tbody", "the disk was full")
		b.audit("long errors")
		b.Use("Drop all")
		b.Shows("dialog", "^Drop 2 dead jobs")
		b.Fill("dialog input", "2")
		b.Use("Drop")
		b.Shows("main", `^Dropped 2 of 2 jobs\..*Waiting\s+1\s+Running\s+0\s+Dead\s+0`)

		b.openKey("Report", "may")
		b.Shows("#timeline", "BROKEN")
		unfold()
		b.Shows("#timeline", "the disk was full")
	})
}

// TestPageAcceptsWhatItShows finds entries by the keys that it has shown, keeps a typed request, and reads a long reply.
func TestPageAcceptsWhatItShows(t *testing.T) {
	t.Parallel()
	onOneAndThree(t, quern.Config{Shards: 4, Kinds: diaries()}, func(t *testing.T, n *quern.Node) {
		t.Helper()
		_, err := plan.Call(t.Context(), n, "ann", struct{}{})
		must(t, err)
		b := newPage(t)
		b.Open("http://" + n.HTTPAddr() + "/console/#/key?kind=Diary&key=ann")
		b.choose("method", "Rows")
		b.Fill("[name=request]", "100")
		find := func(text, value string) {
			b.Helper()
			b.Fill("[name=from]", text)
			b.Press(browser.EnterKey)
			b.Shows("#entries tbody td:last-child", "^"+value+"$")
			b.lacks("No entry has")
		}
		for _, collection := range []string{"byTime", "bySlot"} {
			b.Use(collection)
			b.Shows("section:focus", "Entries of "+collection)
			find(b.Run(`() => document.querySelector("#entries tbody tr:nth-child(20) td").innerText`), "40")
			find("2130-01-02 03:04:05 UTC", "0")
		}

		b.Use("Call")
		b.Shows(".said", `^Rows returned\s.*(Room.*){100}`)
		if b.Run(`() => {
			scrollTo(0, 0);
			return document.querySelector(".said").getBoundingClientRect().top >= document.querySelector("main > section:last-of-type").getBoundingClientRect().bottom;
		}`) != "true" {
			t.Error("the reply covers the page")
		}
		b.auditAccessibility("long reply")
		b.Use("Dismiss")
		b.Shows(".said", "^$")
	})
}
