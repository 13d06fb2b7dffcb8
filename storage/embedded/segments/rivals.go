package segments

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

// A copy of a data directory has the source of its original. If it starts from the tip, both continue the same
// chain, which then has a fork. Otherwise it begins a chain, which is a rival of the original's. Replicas also
// write overlapping segments and chains, so only different commits at one position prove two histories.

// errTwoWriters is the cause of a fork or a rival.
var errTwoWriters = errors.New("two copies of the store, such as a machine and its clone, have written to the same backup target")

// Fork is the error for a chain that has two histories.
type Fork struct {
	// Common is the last stop that is known to be in both.
	Common Stop

	one, other Segment
}

func (f *Fork) Error() string {
	return fmt.Sprintf("%v: %s contradicts %s", errTwoWriters, f.one.key(), f.other.key())
}

// CheckWriters compares the segments of a chain that overlap before a position. It returns a *Fork or the place's
// error.
func (l *Log) CheckWriters(ctx context.Context, chain string, end uint64) error {
	all := l.chain(chain)
	for i, s := range all {
		for j := i - 1; j >= 0 && all[j].Last > s.After && s.After < end; j-- {
			differ, err := l.differ(ctx, all[j], s, end)
			if err != nil {
				return err
			}
			if differ {
				fork := &Fork{one: all[j], other: s}
				for _, earlier := range all[:j] {
					if earlier.Last <= min(s.After, all[j].After) {
						fork.Common = Stop{earlier.end(), later(fork.Common.Time, earlier.Until)}
					}
				}
				return fork
			}
			if all[j].After <= s.After { // it has been compared with the earlier ones
				break
			}
		}
	}
	return nil
}

// overlap is the part that two segments share, up to a position.
type overlap struct {
	one, other Segment
	last       uint64
}

// differ reports whether two segments disagree about a position up to end. A damaged segment proves nothing.
func (l *Log) differ(ctx context.Context, one, other Segment, end uint64) (bool, error) {
	after, last := max(one.After, other.After), min(one.Last, other.Last, end)
	shared := overlap{one, other, last}
	if l.agreed[shared] {
		return false, nil
	}
	r := reader{place: l.place}
	var sums [2]map[uint64]uint64
	for i, s := range []Segment{one, other} {
		err := r.load(ctx, s)
		if unusable(err) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		sums[i] = r.sums(after, last)
	}
	l.agreed[shared] = maps.Equal(sums[0], sums[1])
	return !l.agreed[shared], nil
}

// sums returns the checksums of the loaded commits in a range, by position.
func (r *reader) sums(after, last uint64) map[uint64]uint64 {
	sums := make(map[uint64]uint64)
	for c := range r.all {
		if c.Position > after && c.Position <= last {
			sums[c.Position] = xxhash.Sum64(c.batches)
		}
	}
	return sums
}

// Rival is a chain with commits that another chain of its source lacks.
type Rival struct {
	// Stop is the end of the last segment with such commits.
	Stop

	// Concurrent is set if one of them was made after the other chain's backup. Otherwise the store may have been
	// rolled back.
	Concurrent bool
}

// Rivals returns the rivals of a backup's chain. Unless it is zero, it ignores the segments after the time at.
func (l *Log) Rivals(ctx context.Context, backup Stop, at time.Time) (rivals []Rival, _ error) {
	checked := backup.Chain
	for _, s := range slices.Backward(l.from(Start(backup.Source()))) {
		if s.Chain == backup.Chain || s.Chain == checked || s.Commits == 0 || (!at.IsZero() && s.Until.After(at)) {
			continue
		}
		checked = s.Chain
		if l.succeeds(s.Chain, backup.Chain) {
			continue
		}
		r := reader{place: l.place}
		err := r.load(ctx, s)
		if unusable(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		var last Commit
		for last = range r.all {
		}
		lacks, err := l.lacks(ctx, backup, s, last)
		if err != nil {
			return nil, err
		}
		if lacks {
			rivals = append(rivals, Rival{Stop{s.end(), s.Until}, last.Time.After(backup.Time) && time.Until(last.Time) <= ClockSlack})
		}
	}
	return rivals, nil
}

// succeeds reports whether a chain begins after the end of another, as it does after a gap.
func (l *Log) succeeds(chain, other string) bool {
	first, earlier := l.chain(chain)[0], l.chain(other)
	return chain > other && !slices.ContainsFunc(earlier, func(s Segment) bool { return s.Last > first.After })
}

// lacks reports whether a backup and its chain lack a commit of a segment of another chain.
func (l *Log) lacks(ctx context.Context, backup Stop, s Segment, c Commit) (bool, error) {
	for _, own := range l.chain(backup.Chain) {
		if own.After < c.Position && c.Position <= own.Last {
			return l.differ(ctx, own, s, c.Position)
		}
	}
	return c.Position > backup.Position || c.Time.Sub(backup.Time) > ClockSlack, nil
}
