package controller

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/placement"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/sys/backoff"
)

// This file postpones the moves that only balance the shards; see "Slow writes" in doc.go.

const (
	// The pause after a slow trial write doubles from minBalancePause to maxBalancePause.
	minBalancePause = 5 * time.Second
	maxBalancePause = 30 * time.Second
	// Without Config.Witness, a slow write stops all shards for seconds, so the pauses are longer by this factor.
	unwitnessedPauses = 8

	balancePostponed = "Consul's writes are slow, so the shards are not being balanced"
)

// balancing is what the leader knows about the speed of the authority's writes.
type balancing struct {
	// quickUntil is when the last quick trial write stops counting.
	quickUntil time.Duration
	// trialAt is the time of the next trial after a slow one, or 0. pause is the time between the two.
	trialAt, pause time.Duration
}

// onlyBalances reports whether each shard that the next placement moves could stay with its node.
func (c *core) onlyBalances(next *placement.Record) bool {
	keeps := make(map[string]bool)
	for _, m := range c.candidates() {
		keeps[m.Name] = !m.Draining
	}
	for shard := range next.Shards() {
		if from := c.placement.known.Node(shard); from != next.Node(shard) && !keeps[from] {
			return false
		}
	}
	return true
}

// mayBalance reports whether a trial write has just been quick. If not, the placement is computed again
// after the next trial.
func (c *core) mayBalance(ctx context.Context) bool {
	p, ctl, session := &c.placement, c.ctl, c.session
	if c.now() < p.balancing.quickUntil {
		return true
	}
	if p.balancing.trialAt != 0 {
		return false
	}
	p.writing = true
	ctl.running.Go(func() {
		try, cancel := context.WithTimeout(ctx, ctl.record.LockDelay/2)
		defer cancel()
		// No lock has this index. Consul refuses a release only after it has logged the request.
		_, err := ctl.cfg.Authority.Release(try, session, []cluster.LockWrite{{Index: math.MaxInt64}})
		ctl.noteCall("release", err)
		slow := err != nil && errors.Is(try.Err(), context.DeadlineExceeded)
		ctl.events.post(func(c *core) { c.trialDone(slow) })
	})
	return false
}

func (c *core) trialDone(slow bool) {
	p, b, log := &c.placement, &c.placement.balancing, c.ctl.cfg.Logger
	p.writing = false
	if !slow {
		if b.pause != 0 {
			log.Info("Consul's writes are quick again", problem.Solved(balancePostponed))
		}
		*b = balancing{quickUntil: c.now() + c.delay()}
		p.writeAt = c.now()
		return
	}
	least, most := minBalancePause, maxBalancePause
	if !c.ctl.cfg.Witness {
		least, most = unwitnessedPauses*least, unwitnessedPauses*most
	}
	b.pause = backoff.Grow(b.pause, least, most)
	b.trialAt = c.now() + b.pause
	log.Warn(balancePostponed, slog.Duration("limit", c.delay()/2), problem.ConsulSlow.Recent())
}
