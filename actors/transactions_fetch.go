package actors

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/actors/internal/txn"
)

// If steps of a deciding turn miss entries, the turn has no effect. The transaction is suspended for a fetch, which
// reads the missing pages into the cache, and then gets another turn. A fetch locks no grain and runs no user code.
// It changes only the cache, so the next turn sees whatever has been written meanwhile.
//
// If fetches fail or make no progress, the grains that have missed are held, and their steps run off the shard
// (transactions_offshard.go).

const (
	// maxFetches limits the fetches of one transaction. A handler shows one miss per run, so its total work grows
	// with the square of their number.
	maxFetches = 128
	// maxEvictions is how often a transaction may miss a page that it has already cached. Pages are not pinned,
	// because a rush could then exceed the memory budget.
	maxEvictions = 3
	// maxDetours is how often a fetch may be in vain because the handler then wants another page. A concurrent write can
	// cause that now and then, but a random key does so every time.
	maxDetours = 1
)

// fetches records the fetches of a transaction.
type fetches struct {
	count     int
	took      time.Duration
	cached    []*collection.Miss
	evictions int
	detours   int
	failed    bool
}

// A pageRead is one participant's part of a fetch.
type pageRead struct {
	miss  *collection.Miss
	fork  *collection.Tx
	owner *activation
}

// findMisses runs the steps of the remaining grains that have entries, so that one fetch can serve them all. A grain can be
// held or busy if the transaction has already been refused.
func (t *transaction) findMisses(c *call) {
	for i := range t.participants {
		if p := &t.participants[i]; !p.prepares && !p.grain(c).is(held|busy) && p.grain(c).collections().HasEntries() {
			p.runOnce(c)
		}
	}
}

// missesAgain runs the steps of the participants that have missed in the last turn, and reports whether any still does.
// They go first, so that the other handlers do not run once for each fetch.
func (t *transaction) missesAgain(c *call) (missed bool) {
	for i := range t.participants {
		if p := &t.participants[i]; p.missed && !p.prepares {
			p.runOnce(c)
			missed = missed || p.run.missed()
		}
	}
	return missed
}

// awaitEntries undoes the steps and gives a call another turn, because some of them have missed.
func (tx *transactions) awaitEntries(c *call) {
	t := c.txn
	t.undo()
	fetchable := true
	for i := range t.participants {
		p := &t.participants[i]
		k := &p.run
		p.missed = k.missed()
		switch {
		case !k.missed():
			continue
		case k.miss == nil: // the handler must leave the shard for another reason
			fetchable = false
		case slices.ContainsFunc(t.fetches.cached, k.miss.Repeats):
			t.fetches.evictions++
		case p.lastMiss != nil && p.lastMiss.Fetched() && !k.miss.Beyond(p.lastMiss):
			t.fetches.detours++
		}
		p.lastMiss = k.miss
	}
	if fetchable && tx.mayFetch(t) {
		tx.fetch(c)
		return
	}
	for i := range t.participants {
		if p := &t.participants[i]; p.missed {
			p.prepares = true
		}
	}
	tx.retryWithHolds(c)
}

// mayFetch reports whether a further fetch is allowed, and is likely to help.
func (tx *transactions) mayFetch(t *transaction) bool {
	s, f := tx.shard, &t.fetches
	progresses := !f.failed && f.count < maxFetches && f.evictions <= maxEvictions && f.detours <= maxDetours
	affordable := time.Duration(f.count)*s.rt.turnCost(t) < longTurn // each fetch repeats handlers
	return progresses && affordable && t.fetchTimeout() > 0 && len(tx.attempts) < s.rt.cfg.WaitLimit && !s.ownership.stopping()
}

// fetchTimeout returns the time that is left for fetches.
func (t *transaction) fetchTimeout() time.Duration {
	left := time.Duration(t.deadline) - time.Since(clockOrigin)
	if t.holdsAny() { // grains on other nodes are waiting too
		return min(left, txn.MinLockTimeout-t.fetches.took)
	}
	return left
}

// fetch suspends a call until the pages that its steps have missed have been read.
func (tx *transactions) fetch(c *call) {
	s, t := tx.shard, c.txn
	var reads []pageRead
	for i := range t.participants {
		if p := &t.participants[i]; p.missed {
			fork := p.shard.collections.fork(s.rt.life.ctx, p.grain(c), false)
			reads = append(reads, pageRead{miss: p.run.miss, fork: fork, owner: p.shard.activation})
		}
	}
	s.counts.fetches.Add(1)
	t.fetches.count++
	// The transaction has had all its grains, so it is not starving. Slow handlers still count, because it could
	// otherwise wait for one after each fetch.
	t.borrowWaits = 0
	t.waitingSince = 0
	if t.conflictScore < majorConflict {
		t.conflictScore = 0
	}

	tx.beginAttempt(t)
	attempt, began := t.suspend(), time.Now()
	s.activation.inBackground(t.fetchTimeout(), func(ctx context.Context) func() {
		err := s.rt.readPages(ctx, reads)
		return func() {
			if t.attempt == attempt {
				t.fetches.took += time.Since(began)
				tx.fetched(c, reads, err)
			}
		}
	})
}

// readPages runs some reads concurrently, and closes their forks.
func (r *Runtime) readPages(ctx context.Context, reads []pageRead) error {
	defer func() {
		for _, read := range reads {
			read.owner.post(read.fork.Close)
		}
	}()
	select {
	case r.entries.fetches <- struct{}{}:
		defer func() { <-r.entries.fetches }()
	case <-ctx.Done():
		return ctx.Err()
	}
	errs := make([]error, len(reads))
	fill := func(i int) { errs[i] = reads[i].fork.Fill(ctx, reads[i].miss) }
	var others sync.WaitGroup
	for i := 1; i < len(reads); i++ {
		others.Go(func() { fill(i) })
	}
	fill(0)
	others.Wait()
	return errors.Join(errs...)
}

// fetched resumes a call after a fetch.
func (tx *transactions) fetched(c *call, reads []pageRead, err error) {
	t := c.txn
	t.fetches.failed = err != nil // a hold tries again, and reports the error
	for _, read := range reads {
		if read.miss.Fetched() {
			t.fetches.cached = append(t.fetches.cached, read.miss)
		}
	}
	t.suspended = false
	if !t.holdsAny() {
		t.abort()
	}
	tx.shard.box.ready.push(c)
}
