package actors

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
)

// DedupLimits holds the settings for the results of operations with idempotency keys. Zero means
// the default. Only tests change the fields other than Retention.
type DedupLimits struct {
	// Retention is how long retries of an operation get its stored result. The default is 24
	// hours.
	Retention time.Duration
	// Page is the number of records that a scan over a grain's results reads at a time. The
	// default is 1,024.
	Page int
	// FilterBytes limits the size of one grain's filter. The default is a sixteenth of
	// Config.MemoryBudget, but at most 64 MiB.
	FilterBytes int
	// HeldBytes limits the size of the results that a shard must hold in memory until the read of
	// a page has finished. The default is 32 MiB.
	HeldBytes int
	// Loadable is the number of results that a grain can have before it needs featureManyResults.
	// The default is 10,000, which is the limit of earlier releases.
	Loadable int
}

const (
	defaultRetention   = 24 * time.Hour
	defaultDedupPage   = 1024
	defaultFilterBytes = 64 << 20
	defaultHeldBytes   = 32 << 20
)

func (l DedupLimits) withDefaults(budget int64) (DedupLimits, error) {
	if l.Retention < 0 || l.Page < 0 || l.FilterBytes < 0 || l.HeldBytes < 0 || l.Loadable < 0 {
		return l, fmt.Errorf("actors: Config.Dedup must not have a negative field: %+v", l)
	}
	return DedupLimits{
		Retention: cmp.Or(l.Retention, defaultRetention), Page: cmp.Or(l.Page, defaultDedupPage),
		FilterBytes: cmp.Or(l.FilterBytes, int(min(budget/16, defaultFilterBytes))),
		HeldBytes:   cmp.Or(l.HeldBytes, defaultHeldBytes),
		Loadable:    cmp.Or(l.Loadable, loadableResults),
	}, nil
}

// Earlier releases load all results of a grain together. They keep at most loadableResults
// results, with a total size of 16 MiB, and make room by removing those older than
// loadableMinAge. A grain that grows past these limits uses featureManyResults. If a member of the
// cluster lacks that feature, the grain follows the rules of the earlier releases.
const (
	loadableResults = 10_000
	loadableMinAge  = int64(10 * time.Minute / time.Millisecond)
)

// counts reports whether a grain's results must be counted at once, because the limits of earlier releases
// apply. Otherwise the tally follows the scan's pace, which finds a grain at those limits within their margin.
func (d *dedup) counts(t *dedupTable) bool {
	return d.limited && t.filter == nil && (t.scan == nil || !t.scan.seen.Reaches(d.shard.rt.cfg.Dedup.Loadable))
}

// useFeature returns nil if grains may exceed the limits of earlier releases.
func (d *dedup) useFeature() error {
	if d.unlimited {
		return nil
	}
	err := d.shard.rt.cfg.UseFeature(featureManyResults)
	d.unlimited = err == nil
	return err
}

// makeRoom returns nil if a grain may keep another result, and a retryable error otherwise. It
// removes unexpired results only if a member lacks featureManyResults, not if the cluster is
// merely still recording that feature.
func (d *dedup) makeRoom(t *dedupTable) error {
	limit := d.shard.rt.cfg.Dedup.Loadable
	if !t.total.Reaches(limit) {
		return nil
	}
	why := d.useFeature()
	far := t.total.FarExceeds(limit)
	if !errors.Is(why, failure.StateTooNew) {
		if far {
			return why
		}
		return nil
	}
	now, oldest := d.shard.now(), t.total.Oldest
	if oldest <= now-loadableMinAge {
		d.removeEarly(t, min(oldest+(now-oldest)/8, now-loadableMinAge))
		if !far {
			return nil
		}
	}
	return failure.New(failure.Overloaded,
		"too many idempotency keys for this grain in the last 10 minutes: limit %d keys or 16 MiB of results; the limit applies until all nodes are upgraded (%s)",
		limit, asFailure(why).Message).After(refusedRetryAfter)
}
