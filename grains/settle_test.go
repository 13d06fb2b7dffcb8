package grains_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/testnode"
)

func TestUpgradedValuesShareNoMemory(t *testing.T) {
	t.Parallel()
	type team struct {
		Seats  int
		Limits map[string]int
	}
	raise := grains.Write[struct{}, int]("Team", "Raise")
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		old := grains.NewTable[int, int]("Team", "plans")
		n.Deploy(grains.New("Team", grains.OnWrite(raise, func(s *team, t *grains.Turn, _ struct{}) (int, error) {
			s.Seats++
			old.Put(t, 1, 1)
			return 0, nil
		})).Keeps(old))
		if _, err := raise.Call(t.Context(), n, "acme", struct{}{}); err != nil {
			t.Fatal(err)
		}

		defaults := map[string]int{"seats": 5}
		plans := grains.NewTable[int]("Team", "plans", grains.UpgradeValue(1, func(int) (map[string]int, error) { return defaults, nil }))
		n.Deploy(grains.New("Team",
			grains.Upgrade(1, func(_, s *team) error {
				s.Limits = defaults
				return nil
			}),
			grains.OnWrite(raise, func(s *team, t *grains.Turn, _ struct{}) (int, error) {
				plan, _ := plans.Get(t, 1)
				plan["seats"]++
				s.Limits["seats"]++
				return plan["seats"] + s.Limits["seats"], nil
			})).Keeps(plans))
		if sum, err := raise.Call(t.Context(), n, "acme", struct{}{}); sum != 12 || err != nil || defaults["seats"] != 5 {
			t.Errorf("got %d, %v, and the defaults are %v", sum, err, defaults)
		}
	})
}

func TestZonesOfTheTimesOfATurn(t *testing.T) {
	t.Parallel()
	type log struct{ Zones map[string]string }
	plan, note := grains.Write[struct{}, struct{}]("Log", "Plan"), grains.Write[string, struct{}]("Log", "Note")
	noteSlowly, show := grains.Write[string, struct{}]("Log", "NoteSlowly"), grains.Read[struct{}, map[string]string]("Log", "Show")
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	record := func(l *log, t grains.AnyTurn, name string) (struct{}, error) {
		l.Zones[name] = fmt.Sprint(t.Due().Location(), " ", t.Now().Location() == time.UTC)
		return struct{}{}, nil
	}
	bubble.Run(t, testnode.New, func(t *testing.T, n *testnode.Rig) {
		n.Deploy(grains.New("Log",
			grains.OnWrite(plan, func(l *log, t *grains.Turn, _ struct{}) (struct{}, error) {
				l.Zones = make(map[string]string)
				note.Send(t, t.Key(), "cron", grains.Named("cron"), grains.Cron("* * * * *", berlin))
				noteSlowly.Send(t, t.Key(), "slow", grains.Named("slow"), grains.Cron("* * * * *", berlin))
				note.Send(t, t.Key(), "every", grains.Named("every"), grains.Every(time.Minute))
				note.Send(t, t.Key(), "once", grains.After(61*time.Second))
				return record(l, t, "call")
			}),
			grains.OnWrite(note, func(l *log, t *grains.Turn, name string) (struct{}, error) { return record(l, t, name) }),
			grains.OnWrite(noteSlowly, func(l *log, t *grains.SlowTurn, name string) (struct{}, error) { return record(l, t, name) }),
			grains.OnRead(show, func(l *log, _ *grains.View, _ struct{}) (map[string]string, error) { return l.Zones, nil })))
		if _, err := plan.Call(t.Context(), n, "a", struct{}{}); err != nil {
			t.Fatal(err)
		}
		bubble.Pass(90 * time.Second)
		const want = "map[call:UTC true cron:Europe/Berlin true every:UTC true once:UTC true slow:Europe/Berlin true]"
		if zones, err := show.Call(t.Context(), n, "a", struct{}{}); err != nil || fmt.Sprint(zones) != want {
			t.Errorf("got %v, %v; want %s", zones, err, want)
		}
	})
}
