package actors

import (
	"github.com/quern-io/quern/actors/internal/blocks"
	"github.com/quern-io/quern/actors/internal/hangs"
	"github.com/quern-io/quern/actors/internal/meter"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// screen is the part that decides whether and where a declared handler may run. It applies the blocks of
// operators (internal/blocks), and the node's measures against handlers that have hung (internal/hangs).
// While there are any, the screen stands between the kinds and the meter. Otherwise no turn passes it.
//
// The methods that every kind has, such as those that show and drop messages, are not declared handlers, so
// they always run. The screen outlives activations, because the shard's Turn refers to it.
type screen struct{ part }

// update puts the screen into the path of turns, or takes it out.
func (sc *screen) update() {
	s := sc.shard
	sc.updateReadOnly()
	if len(s.blocks.Current()) > 0 || s.rt.hangs.Wary() {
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
	if s.turnArg.Ended != nil { // the handler has already run
		return s.meter.Starting(handler)
	}
	of, key := s.meter.seriesOf(handler), s.turnArg.Key()
	err := s.activation.refuseBlocked(handlerOf(of), key)
	if err == nil {
		err = s.rt.hangs.Screen(handlerOf(of), key)
	}
	if err != nil && err != kind.ErrContained { //nolint:errorlint // Screen returns it bare
		return err
	}
	_ = s.meter.Starting(handler) // never fails
	if of.Slow {
		return nil
	}
	return err
}

func handlerOf(of *meter.Series) hangs.Handler {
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
