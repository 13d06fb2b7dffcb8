package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// schedules is the workload for schedules that a program sets again at each start. Its calls go on during
// outages, so they often reach a shard that has just started, and whose ticks are overdue. No tick may
// be skipped, moved or repeated.
type schedules struct{ world *world }

const (
	rotaKeys   = 4
	rotaPeriod = 700 * time.Millisecond
)

// A rota is the state of the kind Rota.
type rota struct {
	Next  time.Time // the earliest tick that has not run, or zero if there is no schedule
	Wrong string
	// Overtaken is an overdue tick that had not run before a later reminder.
	Overtaken time.Time
}

var (
	setRota   = grains.Write[int, none]("Rota", "Set")
	tickRota  = grains.Write[int, none]("Rota", "Tick")
	auditRota = grains.Write[time.Time, none]("Rota", "Audit")
	endRota   = grains.Write[none, rota]("Rota", "End")
)

func rotaKind() *grains.Kind {
	return grains.New("Rota",
		grains.OnWrite(setRota, (*rota).set), grains.OnWrite(tickRota, (*rota).tick),
		grains.OnWrite(auditRota, (*rota).audit), grains.OnWrite(endRota, (*rota).end))
}

// set sets the schedule. The program's release changes the request, and how it states the schedule.
func (r *rota) set(t *grains.Turn, release int) (none, error) {
	now := t.Now()
	options := []grains.SendOption{grains.Named("rota"), grains.Every(rotaPeriod)}
	coming := now.Truncate(rotaPeriod).Add(rotaPeriod)
	if r.Next.IsZero() || release > 0 {
		options = append(options, grains.At(coming))
	}
	tickRota.Send(t, t.Key(), release, options...)
	if r.Next.IsZero() {
		r.Next = coming
	} else if r.Next.Before(now) {
		auditRota.Send(t, t.Key(), r.Next, grains.After(0)) // due after the overdue tick
	}
	return none{}, nil
}

func (r *rota) tick(t *grains.Turn, _ int) (none, error) {
	if late := t.Due().Sub(r.Next); late < 0 || late%rotaPeriod != 0 {
		r.Wrong = fmt.Sprintf("the tick of %v has moved by %v", r.Next, late)
	}
	r.Next = t.Due().Add(rotaPeriod)
	return none{}, nil
}

func (r *rota) audit(_ *grains.Turn, overdue time.Time) (none, error) {
	if r.Next.Equal(overdue) {
		r.Overtaken = overdue
	}
	return none{}, nil
}

// end cancels the schedule, so that the cluster becomes idle, and returns the state.
func (r *rota) end(t *grains.Turn, _ none) (rota, error) {
	t.Cancel("rota")
	r.Next = time.Time{}
	return *r, nil
}

func (*schedules) begin() int { return 1 }

func (*schedules) operate(k *worker) {
	k.try(func(ctx context.Context) error {
		_, err := setRota.Call(ctx, k.client, fmt.Sprint("rota", k.IntN(rotaKeys)), k.IntN(3))
		return err
	})
	pass(k.upTo(300 * time.Millisecond))
}

func (l *schedules) check(c *client.Client) bool {
	return l.world.eventually("the schedules have ended", func(ctx context.Context) error {
		for i := range rotaKeys {
			key := fmt.Sprint("rota", i)
			r, err := endRota.Call(ctx, c, key, none{})
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			if r.Wrong != "" {
				l.world.violate("%s: %s", key, r.Wrong)
			}
			// Later reminders may overtake a tick that is delayed as a suspect.
			delayed := l.world.suspects.mayInclude(suspect{key, "Rota/Tick"})
			if !r.Overtaken.IsZero() && !delayed {
				l.world.violate("%s: the overdue tick of %v was skipped", key, r.Overtaken)
			}
		}
		return nil
	})
}
