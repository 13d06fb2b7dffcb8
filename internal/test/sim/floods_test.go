package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// floods is the workload for senders that drive themselves. A spring pours numbered drops into some basins as fast as it
// can, in a loop of messages to itself, and the basins answer some of the drops.
type floods struct {
	world *world
	// Each round has its own keys, because a restore undoes calls.
	rounds int
}

const (
	springs = 2
	basins  = 3
	// A flood has more drops than a loop may have in transit, and a spring gets only a few floods in a round.
	floodDrops  = 1200
	springDrops = 4 * floodDrops
	echoEvery   = 16
)

type spring struct {
	Ordered, Sent int
	// Returned counts the drops that a full inbox has returned.
	Returned, Echoes int
}

type basin struct {
	Drops, Echoes int
	Last          [springs]int
	// Disorder describes the first drop that did not have a higher number than the last one of its spring.
	Disorder string
}

// A flood is the order to pour some drops, PerTurn in each turn.
type flood struct{ Round, Spring, PerTurn int }

type drop struct{ Spring, Number int }

var (
	startFlood    = grains.Write[flood, none]("Spring", "Start")
	continueFlood = grains.Write[flood, none]("Spring", "Continue")
	echoDrop      = grains.Write[none, none]("Spring", "Echo")
	readSpring    = grains.Read[none, spring]("Spring", "Read")
	catchDrop     = grains.Write[drop, none]("Basin", "Catch")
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
		catchDrop.Send(t, basinKey(f.Round, s.Sent%basins), drop{f.Spring, s.Sent})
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
		grains.OnRefusal(catchDrop, func(s *spring, _ *grains.Turn, _ grains.Refused[drop]) error {
			s.Returned++
			return nil
		}),
		grains.OnRead(readSpring, func(s *spring, _ *grains.View, _ none) (spring, error) { return *s, nil }))
}

func basinKind() *grains.Kind {
	return grains.New("Basin",
		grains.OnWrite(catchDrop, func(b *basin, t *grains.Turn, d drop) (none, error) {
			if last := b.Last[d.Spring]; d.Number <= last && b.Disorder == "" {
				b.Disorder = fmt.Sprintf("drop %d of spring %d arrived after %d", d.Number, d.Spring, last)
			}
			b.Last[d.Spring] = d.Number
			b.Drops++
			if d.Number%echoEvery == 0 {
				b.Echoes++
				echoDrop.Send(t, t.Caller().Key, none{})
			}
			return none{}, nil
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
		ordered += s.Ordered - s.Returned
		sent += s.Sent - s.Returned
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
