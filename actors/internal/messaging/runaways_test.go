package messaging

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestARunawayIsReportedForAMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var r Runaways
		if r.Note(Runaway{Key: "ring"}) || !r.Note(Runaway{Key: "a", Reminder: true}) || r.Note(Runaway{Key: "b", Reminder: true}) {
			t.Error("only the first runaway reminder of a minute deserves a warning")
		}
		if got := r.AppendRecent(nil); len(got) != 1 || got[0].Key != "b" {
			t.Errorf("got %v, want the last runaway", got)
		}
		time.Sleep(time.Minute)
		if got := r.AppendRecent(nil); got != nil || !r.Note(Runaway{Key: "c", Reminder: true}) {
			t.Errorf("after a minute, got %v or no warning", got)
		}
	})
}
