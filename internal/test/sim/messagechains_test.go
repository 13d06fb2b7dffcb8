package sim_test

import (
	"context"
	"fmt"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

const (
	messageAhead   path = "message that ran ahead"
	carriedMessage path = "message that was carried over a commit"
)

// messageChains is the workload for messages that run ahead. The first station numbers the batons, and each station passes
// them to the next. They come in bursts, so that some run ahead while others are in an outbox. Time stands still
// while handlers run, so the stations sometimes linger. A commit then finds batons in the queues.
type messageChains struct {
	world *world
	// Each round has its own keys, because a restore undoes calls.
	rounds int
}

const (
	stations     = 6
	batonsInARow = 4
	// A call starts up to batonsAtOnce batons, and a station lingers with one in lingersEvery.
	batonsAtOnce = 4
	lingersEvery = 29
)

type station struct {
	Batons int
	// Disorder describes the first baton that did not have the next number.
	Disorder string
}

// A baton for the first station has the number of batons to start.
type baton struct{ Round, Station, Number int }

var (
	passBaton   = grains.Write[baton, none]("Station", "Pass")
	readStation = grains.Read[none, station]("Station", "Read")
)

func stationKey(round, n int) string { return fmt.Sprint("station-", round, "-", n) }

func (s *station) take(t *grains.Turn, b baton) {
	s.Batons++
	if b.Station > 0 && b.Number != s.Batons && s.Disorder == "" {
		s.Disorder = fmt.Sprintf("baton %d arrived instead of %d", b.Number, s.Batons)
	}
	if next := b.Station + 1; next < stations {
		passBaton.Send(t, stationKey(b.Round, next), baton{b.Round, next, s.Batons})
	}
	if b.Station > 0 && s.Batons%lingersEvery == b.Station {
		time.Sleep(1500 * time.Microsecond)
	}
}

func stationKind() *grains.Kind {
	return grains.New("Station",
		grains.OnWrite(passBaton, func(s *station, t *grains.Turn, b baton) (none, error) {
			s.take(t, b)
			for n := 1; b.Station == 0 && n < b.Number; n++ {
				s.take(t, b)
			}
			return none{}, nil
		}),
		grains.OnRead(readStation, func(s *station, _ *grains.View, _ none) (station, error) { return *s, nil }))
}

func (l *messageChains) begin() int {
	l.rounds++
	return 1
}

func (l *messageChains) operate(k *worker) {
	for i := range batonsInARow {
		k.try(func(ctx context.Context) error {
			_, err := passBaton.Call(ctx, k.client, stationKey(l.rounds, 0), baton{Round: l.rounds, Number: 1 + i%batonsAtOnce})
			return err
		})
	}
	if k.oneIn(4) {
		k.try(func(ctx context.Context) error {
			_, err := l.audit(ctx, k.client)
			return err
		})
	}
}

// audit reads the stations from the last to the first, and returns the number of batons that are on their way.
func (l *messageChains) audit(ctx context.Context, c *client.Client) (missing int, _ error) {
	var batons [stations + 1]int
	for n := stations - 1; n >= 0; n-- {
		s, err := readStation.Call(ctx, c, stationKey(l.rounds, n), none{})
		if err != nil {
			return 0, err
		}
		batons[n] = s.Batons
		if s.Disorder != "" || s.Batons < batons[n+1] {
			l.world.violate("%s has %+v, and the next station had %d batons", stationKey(l.rounds, n), s, batons[n+1])
		}
	}
	return batons[0] - batons[stations-1], nil
}

func (l *messageChains) check(c *client.Client) bool {
	return l.world.eventually("all batons have arrived", func(ctx context.Context) error {
		missing, err := l.audit(ctx, c)
		if missing != 0 {
			return fmt.Errorf("%d are missing", missing)
		}
		return err
	})
}
