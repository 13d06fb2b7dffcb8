package grainstest_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

type gauge struct{ Level int }

var (
	reportLevel = grains.Write[int, int]("Gauge", "Report").Repeatable()
	levels      = grains.NewTable[int, int]("Gauge", "levels")
	levelsAt    = grains.NewTable[time.Time, int]("Gauge", "times")
	levelLog    = grains.NewFeed[int]("Gauge", "log")
)

// gauges returns a kind whose method returns the previous level. It refuses a call that leaves a negative level.
func gauges(report func(*gauge, *grains.Turn, int), parts ...grains.Part[gauge]) *grains.Kind {
	return grains.New("Gauge", append(parts, grains.OnWrite(reportLevel, func(g *gauge, t *grains.Turn, n int) (int, error) {
		previous := g.Level
		report(g, t, n)
		if g.Level < 0 {
			return 0, errTorn
		}
		return previous, nil
	}))...).Keeps(levels, levelsAt, levelLog)
}

func raise(g *gauge, _ *grains.Turn, n int) { g.Level = max(g.Level, n) }

func TestARepeatMayPackAnAnyDifferently(t *testing.T) {
	t.Parallel()
	events := grains.NewTable[int, *anypb.Any]("Gauge", "events")
	var runs byte
	w := grainstest.New(t, gauges(func(_ *gauge, t *grains.Turn, n int) {
		runs++
		event, _ := anypb.New(durationpb.New(time.Second))
		event.Value = append([]byte{1 << 3, runs}, event.GetValue()...) // the field's later value counts
		events.Put(t, n, event)
	}).Keeps(events))
	if _, err := reportLevel.Call(t.Context(), w, "g", 1); err != nil {
		t.Error(err)
	}
}

func TestWorldRepeatsCalls(t *testing.T) {
	t.Parallel()
	const harmless = "<nil>"
	for i, tt := range []struct {
		want   string
		report func(*gauge, *grains.Turn, int)
	}{
		{harmless, raise},
		{harmless, func(g *gauge, t *grains.Turn, _ int) { g.Level = t.Now().Year() }},
		{harmless, func(_ *gauge, t *grains.Turn, n int) { levels.Put(t, n, n) }},
		{harmless, func(_ *gauge, t *grains.Turn, _ int) { t.Delete() }},
		{harmless, func(_ *gauge, t *grains.Turn, n int) {
			reportLevel.Send(t, t.Key(), n, grains.After(time.Hour), grains.Named("idle"))
		}},
		{harmless, func(g *gauge, t *grains.Turn, n int) { // refuses a late retry, after it has changed the table
			levels.Clear(t)
			levels.Put(t, n, n)
			if n < g.Level {
				n = -1
			}
			g.Level = n
		}},
		{harmless, func(_ *gauge, t *grains.Turn, _ int) { levels.Put(t, int(t.Now().Unix()), 0) }},
		{harmless, func(_ *gauge, t *grains.Turn, _ int) {
			levelsAt.Clear(t)
			levelsAt.Put(t, t.Now(), 0)
		}},
		{"another entry to times", func(_ *gauge, t *grains.Turn, n int) {
			if !levelsAt.Has(t, t.Now()) {
				levelsAt.Put(t, t.Now(), n)
			}
		}},
		{"second run of the call changes the state: Level 1 → 2", func(g *gauge, _ *grains.Turn, n int) { g.Level += n }},
		{"although the call has been applied", func(g *gauge, _ *grains.Turn, n int) { g.Level = n - 2*g.Level }},
		{"changes the entries of log", func(_ *gauge, t *grains.Turn, n int) { levelLog.Append(t, n) }},
		{"changes the entries of levels", func(_ *gauge, t *grains.Turn, n int) { levels.Put(t, levels.Len(t), n) }},
		{"Gauge/Report again", func(_ *gauge, t *grains.Turn, n int) { reportLevel.Send(t, "b", n, grains.After(time.Hour)) }},
		{"previous call changes the state: Level 2 → 1", func(g *gauge, _ *grains.Turn, n int) { g.Level = n }},
		{"previous call changes the entries", func(_ *gauge, t *grains.Turn, n int) { levels.Put(t, 0, n) }},
	} {
		w := grainstest.New(t, gauges(tt.report))
		_, first := reportLevel.Call(t.Context(), w, "a", 1)
		_, second := reportLevel.Call(t.Context(), w, "a", 2)
		if got := fmt.Sprint(errors.Join(first, second)); !strings.Contains(got, tt.want) {
			t.Errorf("case %d: got %s, want %s", i, got, tt.want)
		}
	}
}

func TestRepeatableRequestMayHaveTheWorldsTime(t *testing.T) {
	t.Parallel()
	report := grains.Write[time.Time, time.Time]("Gauge", "ReportAt").Repeatable()
	w := grainstest.New(t, gauges(raise, grains.OnWrite(report, func(_ *gauge, t *grains.Turn, at time.Time) (time.Time, error) {
		now := t.Now()
		levelsAt.Put(t, at, 1)
		return now, nil
	})))
	for range 2 {
		if _, err := report.Call(t.Context(), w, "a", w.Now()); err != nil {
			t.Error(err)
		}
	}
}

func TestOnlyClientsRepeatCalls(t *testing.T) {
	t.Parallel()
	relay := grains.Write[int, int]("Gauge", "Relay")
	w := grainstest.New(t, gauges(raise, grains.OnWrite(relay, func(_ *gauge, t *grains.SlowTurn, n int) (int, error) {
		return reportLevel.Call(t, t, "relayed", n)
	})))
	ctx := t.Context()
	w.CrashAt(1)
	if _, err := reportLevel.IdempotencyKey("x").Call(ctx, w, "a", 5); !errors.Is(err, failure.OutcomeUnknown) {
		t.Fatal(err)
	}
	if previous, err := reportLevel.IdempotencyKey("x").Call(ctx, w, "a", 5); previous != 5 || err != nil {
		t.Errorf("a retry got %d, %v; want a second run on the durable state", previous, err)
	}
	if previous, err := relay.Call(ctx, w, "a", 5); previous != 0 || err != nil { // the world runs it twice
		t.Errorf("a slow handler got %d, %v; want the first result", previous, err)
	}
	for range 2 {
		txn := handles.NewTxn(w, "b").IdempotencyKey("x")
		step := reportLevel.In(txn, "b", 5)
		if err := txn.Commit(ctx); err != nil {
			t.Fatal(err)
		}
		if previous, err := step.Value(); previous != 0 || err != nil {
			t.Errorf("a transaction got %d, %v; want the first result", previous, err)
		}
	}
	slow := grains.New("Gauge", grains.OnWrite(reportLevel, func(*gauge, *grains.SlowTurn, int) (int, error) { return 0, nil }))
	if err := w.Deploy(slow); !strings.Contains(fmt.Sprint(err), "must not have a slow handler") {
		t.Errorf("a slow handler: got %v", err)
	}
}
