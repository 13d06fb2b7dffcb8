package commit

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/internal/sys/parallel"
)

// A source has one commit in flight at most, and under load every source is in every group. So there is nothing to
// prepare during a write unless the sources are divided into two groups, which take turns:
//
//	store               write A     write B                write A
//	sources  collect A  collect B   deliver A, collect A   deliver B, collect B
//
// That doubles the number of syncs. It is faster only if each write is hidden behind the other group's stages. So it
// begins when those stages take twice as long as a write, and ends when they take less than one.

// outlasts reports whether processors were idle, and the sources took as long as the given number of writes.
func (s groupStats) outlasts(writes int) bool {
	if parallel.Randomized() {
		return rand.IntN(2) == 0
	}
	return s.spread && s.inSources >= time.Duration(writes)*s.inStore
}

// overlap commits two groups in turns, for as long as that is faster. Both groups are empty before and afterwards.
// It returns the statistics of the last group.
func (k *Committer) overlap(ctx context.Context, current, other *group) groupStats {
	current.collect((k.queued() + 1) / 2)
	current.seal()

	collected := make(chan bool, 1)
	prepareOther := func() {
		last := other.deliver()
		goesOn := last.shards == 0 || last.outlasts(1)
		if goesOn {
			k.gather()
			other.collect(math.MaxInt)
		}
		collected <- goesOn
	}
	for len(current.commits) > 0 {
		k.lanes.cfg.Go(prepareOther)
		current.write(ctx)
		if <-collected {
			parallel.Took(parallel.OverlappedWrite)
			other.seal()
		}
		current, other = other, current
	}
	current.deliver() // it has no commits, but a source that could not encode its own may have used a buffer
	return other.deliver()
}
