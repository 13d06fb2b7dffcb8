package sim_test

import (
	"context"
	"fmt"
	"slices"
	"time"
)

const (
	// sickSync is the time that each sync of the slow disk takes in checkSlowDisk.
	sickSync = 400 * time.Millisecond
	// asideBound is the time within which that disk must stop delaying writes.
	asideBound = 30 * time.Second
)

// checkSlowDisk checks that one slow disk soon delays no write, that its node does not lead, and that the
// node returns after the repair.
func (w *world) checkSlowDisk(l *load) bool {
	if !w.slowsDisk {
		return true
	}
	members := w.members()
	slow := members[max(0, slices.IndexFunc(members, (*machine).leads))]
	if newDice(w.seed, 0).oneIn(2) {
		slow = members[len(members)-1]
	}
	w.log.Info("a disk becomes slow", "node", slow.name, "leads", slow.leads())
	slow.disk.slowBy.Add(int64(sickSync))
	err := poll(asideBound, 250*time.Millisecond, func(ctx context.Context) error {
		began := time.Now()
		err := eachKey(keyOfEachShard(w.shards, 0), func(i int, key string) error { return l.increment(ctx, i, key) })
		if took := time.Since(began); err == nil && (took >= sickSync || slow.leads()) {
			return fmt.Errorf("the writes take %v, and the node leads: %t", took, slow.leads())
		}
		return err
	})
	slow.disk.slowBy.Add(-int64(sickSync))
	w.log.Info("the slow disk is repaired", "node", slow.name, "err", err)
	if err != nil {
		w.violate("%s does not step aside with its slow disk: %v", slow.name, err)
	}
	return w.eventually("the cluster is healthy after a slow disk", w.operator.healthy)
}
