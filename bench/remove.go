package bench

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// remove deletes the keys that this run created. The check has recorded those keys in g.own. Each
// deletion has the condition that the key has not changed since the check, so it is safe to repeat,
// and a key that another client has written in the meantime stays.
func (g *generator) remove(ctx context.Context) error {
	return g.sweep(ctx, len(g.own), "remove", func(ctx context.Context, k int) error {
		if g.own[k] == 0 {
			return nil
		}
		key := g.keys.name(k)
		err := retry(ctx, retryTimeoutBefore, func(ctx context.Context) (err error) {
			switch {
			case g.entries != nil:
				err = handles.NewMapEntry(g.cfg.Target, key).DeleteVersion(ctx, uint64(g.own[k]))
			case g.cfg.workload.grains:
				_, err = grainDrop.Call(ctx, g.cfg.Target, key, wrapperspb.Int64(g.own[k]))
			default: // a counter of 0 without an expiry is not stored
				_, _, err = handles.NewCounter(g.cfg.Target, key).CompareAndSet(ctx, g.own[k], 0)
			}
			return err
		})
		if err != nil && !errors.Is(err, failure.ConditionFailed) {
			return fmt.Errorf("bench: removing %s: %w", key, err)
		}
		return nil
	})
}

// The method owns reports whether counter k had no value before the run, and whether the run's
// acknowledged writes account for the value that it has now. An add with an unknown outcome does
// not count, because the difference could also come from another client.
func (l *ledger) owns(k int, value int64) bool {
	before, acked, _ := l.key(k)
	isNew := before == 0 || (l.filled != nil && l.filled[k])
	return isNew && value == before+acked
}
