package problem_test

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
)

func TestList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var list problem.List
		var text bytes.Buffer
		log := list.Watch(slog.New(slog.NewTextHandler(&text, nil)))
		log.Warn("an ordinary warning")
		for shard := range 2 {
			log.With(slog.Int("shard", shard)).Error("record ignored", withRemedy("Restore it.").Recent(), slog.String("key", "a\xff"))
			log.Warn("check is off", withRemedy("Restart.").Lasting())
		}
		lasting := problem.Problem{What: "check is off", Remedy: "Restart."}
		recent := problem.Problem{What: "record ignored (shard: 1, key: a), most recently at 00:00 UTC", Remedy: "Restore it.", Urgent: true}
		if got := list.Current(); !slices.Equal(got, []problem.Problem{lasting, recent}) {
			t.Errorf("problems: %+v", got)
		}
		time.Sleep(time.Hour)
		if got := list.Current(); !slices.Equal(got, []problem.Problem{lasting}) {
			t.Errorf("problems after an hour: %+v", got)
		}
		if !strings.Contains(text.String(), `remedy="Restore it."`) {
			t.Errorf("the log lacks the remedy:\n%s", &text)
		}
	})
}

func TestPasswordsAreHidden(t *testing.T) {
	var list problem.List
	log := list.Watch(slog.New(slog.DiscardHandler))
	log.Warn("cannot connect", slog.String("url", "postgres://ann:hunter2@db/quern"), withRemedy("Start it.").Lasting())
	if got := list.Current(); len(got) != 1 || strings.Contains(got[0].What, "hunter2") {
		t.Errorf("problems: %+v", got)
	}
}

func TestSolved(t *testing.T) {
	log, list := problem.Watched(slog.New(slog.DiscardHandler))
	log.Warn("file is empty", withRemedy("Fill it.").Until("file"))
	log.Warn("file is missing", withRemedy("Create it.").Until("file"))
	log.Warn("call denied", withRemedy("Allow it.").Recent())
	log.Info("call allowed", problem.Solved("call denied"))
	if _, same := problem.Watched(log); !slices.Equal(same.Current(), []problem.Problem{{What: "file is missing", Remedy: "Create it."}}) {
		t.Errorf("problems: %+v", same.Current())
	}
	log.Info("file loaded", problem.Solved("file"))
	if got := list.Current(); len(got) > 0 {
		t.Errorf("problems after the end: %+v", got)
	}
}

func TestProblemsWithoutRoomAreCounted(t *testing.T) {
	log, list := problem.Watched(slog.New(slog.DiscardHandler))
	for i := range 101 {
		log.Warn("check is off", slog.Int("shard", i), withRemedy("Restart.").Lasting())
	}
	log.Warn("check is off", slog.Int("shard", 0), withRemedy("Restart.").Lasting())
	log.Error("record is damaged", withRemedy("Restore it.").Lasting())
	got := list.Current()
	if last := got[len(got)-1]; len(got) != 101 || !strings.HasSuffix(last.What, "log: 2") || !last.Urgent {
		t.Errorf("the last of %d problems is %+v", len(got), last)
	}
}

func withRemedy(text string) *problem.Condition { return &problem.Condition{Remedy: text} }
