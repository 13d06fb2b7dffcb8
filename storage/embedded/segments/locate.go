package segments

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/text/moment"
)

// This file turns a time into a position; see "Time" in doc.go.

const (
	// ClockSlack is how far the times of a log may go back although no clock was set back.
	ClockSlack = 2 * time.Second
	// leadSlack is how far the time of a shard may be ahead of the shipper's clock, and still date a commit. A
	// cluster tolerates that difference between its clocks.
	leadSlack = 5 * time.Second
	// namedMoments is the most times that an ErrAmbiguous offers.
	namedMoments = 6
)

// ErrAmbiguous means that a request fits more than one state of the store. The message says how to choose.
var ErrAmbiguous = errors.New("backup: ambiguous")

// Goal says how far a chain is followed.
type Goal struct {
	// Position is the last position that is wanted. The highest number stands for the end of the chain.
	Position uint64
	// Unless it is zero, a chain that is known to be complete until Time may end before Position.
	Time time.Time
	// Doubt, if not nil, is an ErrAmbiguous which says that commits from up to ClockSlack before Time may
	// follow Position.
	Doubt error
}

// End returns the goal that stands for the end of the log.
func End() Goal { return Goal{Position: math.MaxUint64} }

// Locate returns the goal at which a chain was at a time, given a backup of the chain that is not dated later.
// If a clock was wrong, the goal can precede that backup. Locate returns ErrAmbiguous or the place's error.
func (l *Log) Locate(ctx context.Context, backup Stop, at time.Time) (Goal, error) {
	c := crossing{log: l, backup: backup, at: at, before: backup.Time, last: math.MaxUint64}
	c.dated = slices.DeleteFunc(slices.Clone(l.chain(backup.Chain)), func(s Segment) bool { return s.Commits == 0 })
	if err := c.find(ctx); err != nil {
		return Goal{}, err
	}
	if c.recurs() || c.followsWrongClock() {
		return c.choose()
	}
	goal := Goal{Position: c.last, Time: at}
	if c.vague && at.UnixMilli() > c.before.UnixMilli() {
		goal.Doubt = fmt.Errorf("%w: a clock was ahead, so the log shows only that a commit was made between %s and %s: "+
			"give the first of these times to leave it out, or the second to include it", ErrAmbiguous, moment.Format(c.before), moment.Format(c.after))
		if at.Sub(c.before) > ClockSlack {
			return Goal{}, goal.Doubt
		}
	}
	return goal, nil
}

// crossing is the first place at which the times of a chain pass the time at.
type crossing struct {
	log    *Log
	backup Stop
	at     time.Time
	dated  []Segment // those of the chain that have commits

	// index is that of the segment with the first later commit, or len(dated). inside is set if the commit is
	// not the first of its segment. last is the position before it.
	index  int
	inside bool
	last   uint64
	// before is the latest time that precedes the commit, and after is the commit's own.
	before, after time.Time
	// vague is set if the commit may have been made at any time between those two.
	vague bool
}

func (c *crossing) find(ctx context.Context) error {
	r := reader{place: c.log.place}
	for ; c.index < len(c.dated); c.index++ {
		s := c.dated[c.index]
		if c.log.misdated(s) {
			continue
		}
		if s.Until.After(c.at) {
			err := r.load(ctx, s)
			if unusable(err) { // Follow reports it, unless another segment has the commits
				continue
			}
			if err != nil || c.findIn(&r) {
				return err
			}
		}
		c.before = later(c.before, s.Until)
	}
	return nil
}

// findIn reports whether the crossing is in the segment that a reader has loaded.
func (c *crossing) findIn(r *reader) bool {
	for commit := range r.all {
		// A backup proves that its commits were made by its time, unless they clearly contradict it.
		vouched := commit.Position <= c.backup.Position && (commit.Time.Sub(c.at) <= ClockSlack || commit.lead() > shipEvery)
		if commit.Time.After(c.at) && !vouched {
			c.last = commit.Position - 1
			c.after = commit.Time
			c.vague = commit.lead() > leadSlack || (time.Until(commit.Time) > ClockSlack && time.Until(c.at) <= 0)
			return true
		}
		c.before = later(c.before, commit.Time)
		c.inside = true
	}
	c.inside = false
	return false
}

// recurs reports whether the clock was later set back to before the commit, whose date is then in doubt.
func (c *crossing) recurs() bool {
	return c.last < c.backup.Position || slices.ContainsFunc(c.dated[c.index:], func(s Segment) bool {
		return c.after.Sub(s.Until) > ClockSlack
	})
}

// followsWrongClock reports whether the commits just before the crossing have a date that is in doubt. They
// may then have been made after the time.
func (c *crossing) followsWrongClock() bool {
	if c.inside || c.index == 0 {
		return false
	}
	previous := c.dated[c.index-1]
	if c.log.misdated(previous) {
		return previous.Last > c.backup.Position
	}
	if previous.Last <= c.backup.Position && !c.backup.Time.Before(c.before) { // the backup vouches for them
		return false
	}
	return slices.ContainsFunc(c.log.chain(previous.Chain), func(s Segment) bool {
		return s.Last <= previous.After && !c.log.misdated(s) && s.Until.Sub(previous.Until) > ClockSlack
	})
}

// choose returns the goal if the time is exactly that of one segment or of the backup. Otherwise its error
// offers such times, from each place at which the chain passes the time.
func (c *crossing) choose() (Goal, error) {
	stops := []Stop{c.backup}
	for _, s := range c.dated {
		stops = append(stops, Stop{s.end(), s.Until})
	}
	slices.SortStableFunc(stops, func(a, b Stop) int { return a.compare(b.Point) })
	var exact []uint64
	var offers []string
	for i, s := range stops {
		if s.Time.Equal(c.at) {
			exact = append(exact, s.Position)
			continue
		}
		next := stops[min(i+1, len(stops)-1)]
		ends := s.Time.Before(c.at) && (i == len(stops)-1 || !next.Time.Before(c.at) || s.Time.Sub(next.Time) > ClockSlack)
		if ends && len(offers) < namedMoments {
			offers = append(offers, fmt.Sprintf("%s (position %d)", moment.Format(s.Time), s.Position))
		}
	}
	if len(slices.Compact(exact)) == 1 {
		return Goal{Position: exact[0]}, nil
	}
	return Goal{}, fmt.Errorf("%w: a clock was set back, so %s has no certain place in the log; choose one by its exact time: %s",
		ErrAmbiguous, moment.Format(c.at), strings.Join(offers, ", "))
}

// misdated reports whether both the reader's clock and the end of the chain show that a segment was dated by a
// clock that was ahead.
func (l *Log) misdated(s Segment) bool {
	if time.Until(s.Until) <= ClockSlack {
		return false
	}
	for _, last := range slices.Backward(l.chain(s.Chain)) {
		if last.Commits > 0 {
			return last.Last > s.Last && s.Until.Sub(last.Until) > ClockSlack
		}
	}
	return false
}

// lead returns how far the time of the commit's shards was ahead of the commit's date.
func (c Commit) lead() (lead time.Duration) {
	for b := range c.Batches {
		lead = max(lead, time.UnixMilli(b.Time).Sub(c.Time))
	}
	return lead
}
