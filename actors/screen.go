package actors

import (
	"cmp"

	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/internal/kind"
)

// screen is the part that decides whether and where a declared handler may run. It applies the blocks of
// operators (internal/isolation/blocks), and the node's measures against handlers that have hung (internal/isolation/hangs).
// While there are any, the screen stands between the kinds and the meter. Otherwise no turn passes it.
//
// The methods that every kind has, such as those that show and drop messages, are not declared handlers, so
// they always run. The screen outlives activations, because the shard's Turn refers to it.
type screen struct{ part }

// update puts the screen into the path of turns, or takes it out.
func (sc *screen) update() {
	s := sc.shard
	sc.updateReadOnly()
	s.wary = s.rt.hangs.Wary()
	s.watchdog.confine(false)
	if len(s.blocks.Current()) > 0 || s.wary {
		s.turnArg.Observer = sc
	} else {
		s.turnArg.Observer = &s.meter
	}
}

// active reports whether turns pass the screen.
func (sc *screen) active() bool { return sc.shard.turnArg.Observer == sc }

// Starting implements kind.Observer.
func (sc *screen) Starting(handler int) error {
	s := sc.shard
	of, key := s.meter.seriesOf(handler), s.turnArg.Key()
	var hung error
	if of.Slow { // its state is decoded and indexed on the shard
		hung = sc.confine(handlerOf(of), key)
	} else {
		s.watchdog.confine(false)
		hung = s.rt.hangs.Screen(handlerOf(of), key)
	}
	if s.turnArg.Ended != nil { // the handler has already run
		return s.meter.Starting(handler)
	}
	err := cmp.Or(s.activation.refuseBlocked(handlerOf(of), key), hung)
	if err != nil && err != kind.ErrContained { //nolint:errorlint // Screen returns it bare
		return err
	}
	_ = s.meter.Starting(handler) // never fails
	return err
}

// admit is like Starting for the program's code that a turn runs apart from any declared handler.
func (sc *screen) admit(g *grain, c *call) error {
	s := sc.shard
	if h := s.handlerOf(nil, g, c); h.Unattended(s.turnArg.Message) && !c.finished {
		return sc.confine(h, g.key)
	}
	s.watchdog.confine(false)
	return nil
}

// confine returns an error unless code that cannot leave the shard may run, and gives that code its time limit.
func (sc *screen) confine(h hangs.Handler, key string) error {
	confined, err := sc.shard.rt.hangs.Confine(h, key)
	sc.shard.watchdog.confine(confined)
	return err
}

func handlerOf(of *telemetry.Series) hangs.Handler {
	return hangs.Handler{Kind: of.Kind, Method: of.Method}
}

// refuseBlocked returns an error if an operator has blocked a handler on a grain. Any goroutine may call it.
func (a *activation) refuseBlocked(h hangs.Handler, key string) error {
	all := a.blocks.Current()
	if len(all) == 0 {
		return nil
	}
	return blocks.Refusal(all, h.Kind, record.Block{Kind: a.owner.rt.catalog.StoredName(h.Kind), Key: key, Method: h.Method})
}
