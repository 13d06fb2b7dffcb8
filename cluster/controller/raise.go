package controller

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
)

// raiseEpochs raises epochs in the store. If the store is not shared, raiseEpochs asks the other
// members first, and refuses an epoch if any member knows of a later owner.
func (ctl *Controller) raiseEpochs(ctx context.Context, raises []lease.Raise) func(*core) {
	known := make([]uint64, len(raises))
	if !ctl.cfg.Shared {
		known = ctl.highestKnown(ctx, raises)
	}
	answers := make([]raiseResult, len(raises))
	requests, at := make([]EpochRaise, 0, len(raises)), make([]int, 0, len(raises))
	for i, r := range raises {
		if r.Epoch != 0 && (known[i] >= r.Epoch || (r.From != 0 && known[i] > r.From)) {
			answers[i] = raiseResult{outcome: lease.Refused, storeEpoch: known[i]}
			continue
		}
		requests = append(requests, EpochRaise{Shard: r.Shard, Epoch: r.Epoch, From: r.From, Incarnation: ctl.cfg.Member.Incarnation})
		at = append(at, i)
	}
	for _, i := range at {
		answers[i] = raiseResult{outcome: lease.Unknown}
	}
	if len(requests) > 0 {
		results, err := ctl.cfg.Store.Raise(ctx, requests)
		if err != nil {
			ctl.cfg.Logger.WarnContext(ctx, "raising epochs at the store failed", slog.Any("err", err))
			results = nil
		}
		for n, result := range results {
			if result.Unknown { // the store reports the failure of its server
				continue
			}
			answers[at[n]] = raiseOutcome(requests[n], result, known[at[n]])
			if result.Err != nil && ctl.mayLogRejection() {
				ctl.cfg.Logger.ErrorContext(ctx, "the store rejected an epoch", slog.Any("shard", requests[n].Shard), slog.Any("epoch", requests[n].Epoch), slog.Any("err", result.Err))
			}
		}
	}
	return func(c *core) {
		for i, r := range raises {
			c.raised(r, answers[i])
		}
	}
}

// mayLogRejection limits the log of rejected epochs. A store that has lost commits rejects every retry for
// every shard until an operator acts.
func (ctl *Controller) mayLogRejection() bool {
	const every = 10 * time.Second
	now, until := ctl.cfg.Clock(), ctl.quietUntil.Load()
	return int64(now) >= until && ctl.quietUntil.CompareAndSwap(until, int64(now+every))
}

type raiseResult struct {
	outcome    lease.Outcome
	storeEpoch uint64
	time       int64
}

// raiseOutcome converts the store's result to an outcome for the lease machine. If the store
// failed for a reason other than a conflicting epoch, the outcome makes the machine retry the
// raise. A request in which From was set is retried without From, and any other request is retried
// after a pause.
func raiseOutcome(q EpochRaise, r EpochRaised, known uint64) raiseResult {
	switch {
	case r.OK:
		return raiseResult{lease.Done, known, r.Time}
	case r.Err != nil && q.From == 0:
		return raiseResult{outcome: lease.Unknown}
	default:
		return raiseResult{outcome: lease.Refused, storeEpoch: max(r.Epoch, known)}
	}
}

func (c *core) raised(r lease.Raise, answer raiseResult) {
	if c.ctl.cfg.Shared {
		c.ctl.epochs.note(r.Shard, answer.storeEpoch, cluster.Incarnation{})
	}
	if answer.outcome == lease.Done {
		c.clocks[r.Shard] = answer.time
		c.ctl.stats.raised.Inc()
	}
	c.do(c.m.Raised(c.now(), r, answer.outcome, answer.storeEpoch))
}

// highestKnown returns the highest epochs that are known to this node and to the members that
// respond, ignoring the epochs of this incarnation.
func (ctl *Controller) highestKnown(ctx context.Context, raises []lease.Raise) []uint64 {
	shards := make([]uint32, len(raises))
	for i := range raises {
		shards[i] = raises[i].Shard
	}
	highest := ctl.epochs.highestBut(ctl.cfg.Member.Incarnation, shards)
	if ctl.cfg.Peers == nil {
		return highest
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	var (
		mu sync.Mutex
		wg sync.WaitGroup
	)
	for _, m := range ctl.View().Members {
		if !m.Passing || m.Incarnation == ctl.cfg.Member.Incarnation {
			continue
		}
		wg.Go(func() {
			epochs, err := ctl.cfg.Peers.Highest(ctx, m, ctl.cfg.Member.Incarnation, shards)
			if err != nil || len(epochs) != len(shards) {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for i, epoch := range epochs {
				if epoch <= lease.MaxEpoch {
					highest[i] = max(highest[i], epoch)
				}
			}
		})
	}
	wg.Wait()
	for i, shard := range shards {
		ctl.epochs.note(shard, highest[i], cluster.Incarnation{})
	}
	return highest
}
