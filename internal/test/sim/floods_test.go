package sim_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// floods is the workload for senders that drive themselves. A spring pours numbered drops into some basins as fast as it
// can, in a loop of messages to itself, and the basins answer some of the drops. The drops for one basin pass through another, and
// some drops fail for a moment, or take a while.
type floods struct {
	world *world
	// Each round has its own keys, because a restore undoes calls.
	rounds int
}

const (
	springs = 2
	basins  = 3
	// A spring gets only a few floods in a round. Together they have more drops than it may have in transit.
	floodDrops  = 1200
	springDrops = 4 * floodDrops
	echoEvery   = 16
	failEvery   = 500
	failFor     = 300 * time.Millisecond
	soakEvery   = 130
	soakFor     = 40 * time.Millisecond
)

const overflowedMessage path = "message that has waited only on disk"

func (p plan) withInboxes() plan {
	if p.uses(smallInboxes) {
		d := smallInboxes.dice(p.seed)
		p.mail.Inbox, p.mail.Page = oneOf(d, 100, 600), oneOf(d, 5, 100)
		p.mail.Stuck = oneOf(d, failFor/10, failFor/2, 5*time.Second)
	}
	return p
}

type spring struct {
	Ordered, Sent, Echoes int
}

type basin struct {
	Drops, Echoes int
	Last          [springs]int
	// Disorder describes the first drop that did not follow the last one of its spring.
	Disorder string
}

// A flood is the order to pour some drops, PerTurn in each turn.
type flood struct{ Round, Spring, PerTurn int }

type drop struct {
	Round, Spring, Number int
	FailsUntil            time.Time `json:",omitzero"`
}

var (
	startFlood    = grains.Write[flood, none]("Spring", "Start")
	continueFlood = grains.Write[flood, none]("Spring", "Continue")
	echoDrop      = grains.Write[none, none]("Spring", "Echo")
	readSpring    = grains.Read[none, spring]("Spring", "Read")
	passDrop      = grains.Write[drop, none]("Basin", "Pass")
	catchDrop     = grains.Write[drop, none]("Basin", "Catch")
	soakDrop      = grains.Write[drop, none]("Basin", "Soak")
	readBasin     = grains.Read[none, basin]("Basin", "Read")
)

func springKey(round, n int) string { return fmt.Sprint("spring-", round, "-", n) }
func basinKey(round, n int) string  { return fmt.Sprint("basin-", round, "-", n) }

func (s *spring) start(t *grains.Turn, f flood) (none, error) {
	if s.Sent < s.Ordered || s.Ordered == springDrops {
		return none{}, nil
	}
	s.Ordered += floodDrops
	return s.pour(t, f)
}

func (s *spring) pour(t *grains.Turn, f flood) (none, error) {
	for range min(f.PerTurn, s.Ordered-s.Sent) {
		s.Sent++
		d := drop{Round: f.Round, Spring: f.Spring, Number: s.Sent}
		if d.Number%failEvery == 0 {
			d.FailsUntil = t.Now().Add(failFor)
		}
		if n := d.Number % basins; n == 0 {
			passDrop.Send(t, basinKey(f.Round, 1), d)
		} else {
			d.sendTo(t, n)
		}
	}
	if s.Sent < s.Ordered {
		continueFlood.Send(t, t.Key(), f)
	}
	return none{}, nil
}

func springKind() *grains.Kind {
	return grains.New("Spring",
		grains.OnWrite(startFlood, (*spring).start),
		grains.OnWrite(continueFlood, (*spring).pour),
		grains.OnWrite(echoDrop, func(s *spring, _ *grains.Turn, _ none) (none, error) {
			s.Echoes++
			return none{}, nil
		}),
		grains.OnRead(readSpring, func(s *spring, _ *grains.View, _ none) (spring, error) { return *s, nil }))
}

func (d drop) sendTo(t *grains.Turn, basin int) {
	if d.Number%soakEvery == 0 {
		soakDrop.Send(t, basinKey(d.Round, basin), d)
	} else {
		catchDrop.Send(t, basinKey(d.Round, basin), d)
	}
}

func (b *basin) catch(t grains.AnyTurn, d drop) (none, error) {
	if last := b.Last[d.Spring]; (d.Number <= last || d.Number > last+basins) && b.Disorder == "" {
		b.Disorder = fmt.Sprintf("drop %d of spring %d arrived after %d", d.Number, d.Spring, last)
	}
	b.Last[d.Spring] = d.Number
	b.Drops++
	if d.Number%echoEvery == 0 {
		b.Echoes++
		echoDrop.Send(t, springKey(d.Round, d.Spring), none{})
	}
	return none{}, nil
}

func basinKind() *grains.Kind {
	return grains.New("Basin",
		grains.OnWrite(passDrop, func(_ *basin, t *grains.Turn, d drop) (none, error) {
			d.sendTo(t, 0)
			return none{}, nil
		}),
		grains.OnWrite(catchDrop, func(b *basin, t *grains.Turn, d drop) (none, error) {
			if left := d.FailsUntil.Sub(t.Now()); 0 < left && left <= failFor { // clocks differ
				return none{}, errors.New("the basin is covered")
			}
			return b.catch(t, d)
		}),
		grains.OnWrite(soakDrop, func(b *basin, t *grains.SlowTurn, d drop) (none, error) {
			pass(soakFor)
			return b.catch(t, d)
		}),
		grains.OnRead(readBasin, func(b *basin, _ *grains.View, _ none) (basin, error) { return *b, nil }))
}

func (l *floods) begin() int {
	l.rounds++
	return 1
}

func (l *floods) operate(k *worker) {
	f := flood{Round: l.rounds, Spring: k.IntN(springs), PerTurn: oneOf(k.dice, 1, 30, 600)}
	k.try(func(ctx context.Context) error {
		_, err := startFlood.Call(ctx, k.client, springKey(f.Round, f.Spring), f)
		return err
	})
	k.try(func(ctx context.Context) error {
		_, err := l.audit(ctx, k.client)
		return err
	})
	pass(k.upTo(4 * time.Second))
}

// audit reads the basins and then the springs. It returns the number of drops and echoes that have yet to arrive.
func (l *floods) audit(ctx context.Context, c *client.Client) (missing int, _ error) {
	var caught, unanswered int
	for n := range basins {
		b, err := readBasin.Call(ctx, c, basinKey(l.rounds, n), none{})
		if err != nil {
			return 0, err
		}
		if b.Disorder != "" {
			l.world.violate("%s: %s", basinKey(l.rounds, n), b.Disorder)
		}
		caught += b.Drops
		unanswered += b.Echoes
	}
	var ordered, sent int
	for n := range springs {
		s, err := readSpring.Call(ctx, c, springKey(l.rounds, n), none{})
		if err != nil {
			return 0, err
		}
		ordered += s.Ordered
		sent += s.Sent
		unanswered -= s.Echoes
	}
	if caught > sent {
		l.world.violate("the basins of round %d had %d drops, and then the springs had sent only %d", l.rounds, caught, sent)
	}
	return ordered - caught + max(unanswered, -unanswered), nil
}

func (l *floods) check(c *client.Client) bool {
	return l.world.eventually("all drops and echoes have arrived once", func(ctx context.Context) error {
		missing, err := l.audit(ctx, c)
		if missing != 0 {
			return fmt.Errorf("the counts differ by %d", missing)
		}
		return err
	})
}
