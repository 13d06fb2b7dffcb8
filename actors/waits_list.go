package actors

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/activity"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// keptAwaited is the length that parkedCalls.grains may reach before the grains that have no
	// parked call are removed from that list.
	keptAwaited = 64
	// comparedWaits limits how many waits at one grain are compared to find the longest wait.
	comparedWaits = 1000
)

// note adds a grain to p.grains, because a call is parked at that grain.
func (p *parkedCalls) note(g *grain) {
	if g.is(awaited) {
		return
	}
	if len(p.grains) >= keptAwaited && len(p.grains) == cap(p.grains) {
		p.tidy()
	}
	g.set(awaited)
	p.grains = append(p.grains, g)
	p.listed.Store(int32(len(p.grains)))
}

// tidy removes from p.grains the grains at which no call is waiting.
func (p *parkedCalls) tidy() {
	p.grains = slices.DeleteFunc(p.grains, func(g *grain) bool {
		over := g.extra == nil || len(g.extra.waiters) == 0
		if over {
			g.clear(awaited)
		}
		return over
	})
	p.listed.Store(int32(len(p.grains)))
}

// waitsNow returns the grains at which calls are currently waiting. It omits the shards that do
// not reply before ctx is done.
func (r *Runtime) waitsNow(ctx context.Context) (found []*quernv1.KeyWaits) {
	asked := 0
	answers := make(chan []*quernv1.KeyWaits, len(r.shards))
	for _, s := range r.shards {
		if s.published.Load().waits.parked.listed.Load() > 0 {
			asked++
			s.box.post(func() { answers <- s.waits.list() })
		}
	}
	for range asked {
		select {
		case waits := <-answers:
			found = append(found, waits...)
		case <-ctx.Done():
			return found
		}
	}
	return found
}

func (wt *waits) list() []*quernv1.KeyWaits {
	s := wt.shard
	var waits []*quernv1.KeyWaits
	for _, g := range wt.awaitedGrains() {
		if g.kind.detaches { // its calls are idle, and do not compete for the grain
			continue
		}
		first, remaining := s.now(), comparedWaits
		for _, w := range g.extra.waiters {
			if c := w.calls.first(); c != nil {
				first = min(first, c.parking.since)
			}
			remaining--
			if remaining == 0 {
				break
			}
		}
		waits = append(waits, &quernv1.KeyWaits{
			Kind: g.kind.kind.Name(), Key: g.key, Waiting: uint32(len(g.extra.waiters)),
			Longest: float64(s.now()-first) / 1000,
		})
	}
	return activity.LongestWaits(waits)
}
