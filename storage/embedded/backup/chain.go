package backup

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/quern-io/quern/storage"
)

// Chain describes the backups from which one chain of a store's log can be read.
type Chain struct {
	// Backups begins with the newest backup that is not later than a given time, or else with the chain's
	// oldest one, and has all later backups of the chain.
	Backups []*Backup
	// Previous is set if all those backups are later than that time, and the target has an earlier one that is
	// not part of the chain. Restored is set if another copy of the store had the target before the chain began.
	Previous, Restored bool
}

// TakenAt returns a time by which all commits in the backup were made. The backup must have a point.
func (b *Backup) TakenAt() time.Time { return b.list.TakenAt }

// ChainAt returns the good backups that lead into a chain at a time, in the target that o names. A backup
// beyond the position last counts as later than that time.
func ChainAt(ctx context.Context, store storage.Info, o Options, chain string, at time.Time, last uint64) (c Chain, _ error) {
	o = o.withDefaults()
	s, err := openShelf(ctx, o)
	if err != nil {
		return c, err
	}
	own := o.headerOf(store)
	for _, name := range slices.Backward(s.names()) {
		b, good, err := s.inspect(ctx, name)
		if err != nil && !errors.Is(err, ErrNewer) {
			return c, err
		}
		if !good || b.archived {
			continue
		}
		if b.list.Chain != chain {
			if len(c.Backups) == 0 {
				continue
			}
			c.Previous, c.Restored = true, !own.sameStore(&b.list.header)
			if c.Restored || b.list.Chain != "" { // a backup without a log may have been written during the chain
				break
			}
			continue
		}
		c = Chain{Backups: slices.Insert(c.Backups, 0, b)}
		if !b.TakenAt().After(at) && b.list.Position <= last {
			break
		}
	}
	return c, nil
}
