package actors

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/internal/kind/locals"
)

// localValues is the part that tells the shard's locals.Set what happens to the grains. The part
// outlives activations, because a value can still be in use or closing when its activation has
// ended. Both the value's successor and a stopping node must be able to wait for such a value.
type localValues struct {
	valueSet *locals.Set
}

func (lv *localValues) init(s *shard) {
	lv.valueSet = locals.NewSet(s.clock.seen, s.rt.log, &s.rt.localCounts)
}

func (g *grain) localName() locals.Grain { return locals.Grain{Kind: g.kind.kind.Name(), Key: g.key} }

// begin gives a slow handler or a task access to the values of its grain.
func (lv *localValues) begin(u *locals.Use, g *grain) {
	g.set(mayHaveLocals)
	lv.valueSet.Begin(u, g.localName())
}

// touch is called after a turn of a grain that may have local values.
func (lv *localValues) touch(g *grain) {
	if !lv.valueSet.Empty() {
		lv.valueSet.Touch(g.localName())
	}
}

// has reports whether a grain has local values.
func (lv *localValues) has(g *grain) bool {
	return g.is(mayHaveLocals) && lv.valueSet.Has(g.localName())
}

// delete closes the values of a grain that a turn has deleted. The grain's tasks must have been
// canceled first, or they could open new values. If the deletion is rolled back later, the grain
// opens its values again.
func (lv *localValues) delete(g *grain) {
	if g.is(mayHaveLocals) {
		lv.valueSet.Delete(g.localName())
	}
}

// evict closes the values of a grain that leaves memory.
func (lv *localValues) evict(g *grain) {
	if g.is(mayHaveLocals) && !lv.valueSet.Empty() {
		lv.valueSet.Evict(g.localName())
	}
}

// reset closes all values. Any goroutine may call it.
func (lv *localValues) reset() { lv.valueSet.Reset() }

// closeIdle closes the values of idle grains. Any goroutine may call it.
func (lv *localValues) closeIdle() { lv.valueSet.CloseIdle() }

// awaitClosed closes the values of idle grains, and waits until no value is closing. Given the time until
// the shard's next timer, it returns the time until that timer is due or another value becomes idle,
// whichever happens first. Zero means never. awaitClosed must not be called in a turn.
func (lv *localValues) awaitClosed(ctx context.Context, timer time.Duration) (next time.Duration, err error) {
	if next = lv.valueSet.CloseIdle(); next == 0 || (timer != 0 && timer < next) {
		next = timer
	}
	return next, lv.valueSet.AwaitCloses(ctx)
}

// closeLocals closes the local values of a stopping node.
func (r *Runtime) closeLocals(ctx context.Context) {
	for _, s := range r.shards {
		s.locals.reset() // a shard whose commit hangs has not ended its activation
	}
	ctx, cancel := withGrace(ctx, locals.CloseLimit)
	defer cancel()
	for _, s := range r.shards {
		if s.locals.valueSet.AwaitEmpty(ctx) != nil {
			r.log.WarnContext(ctx, "stopping although some local values are still in use or closing", slog.Uint64("values", r.openLocals()))
			return
		}
	}
}

// openLocals returns the number of local values that have been opened and not closed.
func (r *Runtime) openLocals() uint64 {
	closed := r.localCounts.Closed.Load() // first, so that the difference cannot be negative
	return r.localCounts.Opened.Load() - closed
}
