package segments

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/internal/moment"
)

// ErrUnreachable means that the log does not lead to the requested time. The message names the last
// time that it does lead to.
var ErrUnreachable = errors.New("backup: cannot reach that time")

// Stop is a point together with the time at which the store was there.
type Stop struct {
	Point

	Time time.Time
}

// Follow calls yield for the commits that lead from a stop to the time at, in order, and returns the stop
// that it has reached. A zero time stands for the end of the log. Follow returns ErrUnreachable, an error of
// yield, or the place's error.
//
// If yield is nil, Follow fetches no segment. It then cannot notice damage, and the position that it
// returns may be beyond the time.
func Follow(ctx context.Context, place Place, from Stop, at time.Time, yield func(Commit) error) (Stop, error) {
	f := follower{reader: reader{place: place}, reached: from, at: at, yield: yield}
	seen := false
	var failed error
	err := list(ctx, place, from.Point, func(s Segment) bool {
		if s.Chain != from.Chain {
			f.broken = cmp.Or(f.broken, errors.New("the log has a gap, and the backup that closes it is later or unfinished"))
			return false
		}
		seen = true
		failed = f.take(ctx, s)
		return failed == nil && !f.arrived
	})
	if err == nil && !seen { // the log may end before the point
		err = list(ctx, place, Point{Chain: from.Chain}, func(s Segment) bool {
			seen = s.Chain == from.Chain
			return false
		})
	}
	if err := cmp.Or(failed, err); err != nil {
		return f.reached, err
	}
	if !at.IsZero() && (f.arrived || !f.reached.Time.Before(at)) {
		f.reached.Time = at
		return f.reached, nil
	}
	if !seen {
		f.broken = fmt.Errorf("%s/%s%s is missing", place, root, from.Chain)
	}
	if f.broken == nil && at.IsZero() {
		return f.reached, nil
	}
	return f.reached, Unreachable(cmp.Or(f.broken, errors.New("the log ends before it")), f.reached.Time)
}

// Unreachable returns an ErrUnreachable with its cause, and with the last time that can be reached.
func Unreachable(cause error, last time.Time) error {
	return fmt.Errorf("%w: %w; the last time that can be reached is %s", ErrUnreachable, cause, moment.Format(last))
}

// follower is the state of a call of Follow.
type follower struct {
	reader

	at    time.Time
	yield func(Commit) error

	reached Stop
	// arrived is set once the next commit is known to be later than at.
	arrived bool
	// broken says why the last segments were of no use. A later segment may still overlap them.
	broken error
}

// take advances through a segment, if the segment has the next position.
func (f *follower) take(ctx context.Context, s Segment) error {
	if s.Last <= f.reached.Position {
		return nil
	}
	if s.After > f.reached.Position {
		f.broken = cmp.Or(f.broken, fmt.Errorf("a segment is missing before %s/%s", f.place, s.key()))
		return nil
	}
	if f.yield == nil {
		f.arrived = !f.at.IsZero() && s.Until.After(f.at)
		f.pass(s)
		return nil
	}
	err := f.load(ctx, s)
	if unusable(err) {
		f.broken = cmp.Or(f.broken, err)
		return nil
	}
	if err != nil {
		return err
	}
	for c := range f.all {
		if c.Position <= f.reached.Position {
			continue
		}
		if !f.at.IsZero() && c.Time.After(f.at) {
			f.arrived = true
			return nil
		}
		if err := f.yield(c); err != nil {
			return err
		}
		f.reached.Position = c.Position
	}
	f.pass(s)
	return nil
}

// pass moves to the end of a segment.
func (f *follower) pass(s Segment) {
	f.reached.Position = s.Last
	f.reached.Time = later(f.reached.Time, s.Until)
	f.broken = nil
}

// Rest describes the part of a source's log that follows a stop.
type Rest struct {
	Commits int64
	// Incomplete is set if that part begins after the stop, or has a gap, or a missing or damaged segment.
	Incomplete bool
}

// Survey describes the log after a stop, including later chains. It calls found for each record there
// whose key has the prefix marks, apart from deletions. That must be the prefix with which the log was
// shipped. If the stop is the [Start] of a source, its time selects the commits. Survey returns an error of
// found, or the place's error.
func Survey(ctx context.Context, place Place, from Stop, marks []byte, found func(shard uint32, key []byte) error) (Rest, error) {
	v := surveyor{reader: reader{place: place}, reached: from.Point, marks: marks, found: found}
	if !IsChain(from.Chain) {
		v.since = from.Time
	}
	var failed error
	err := list(ctx, place, from.Point, func(s Segment) bool {
		failed = v.take(ctx, s)
		return failed == nil
	})
	return v.rest, cmp.Or(failed, err)
}

// surveyor is the state of a call of Survey.
type surveyor struct {
	reader

	marks []byte
	found func(shard uint32, key []byte) error

	reached Point
	// since is zero unless the surveyor is still looking for the first commit after that time.
	since time.Time
	rest  Rest
}

func (v *surveyor) take(ctx context.Context, s Segment) error {
	from := v.reached
	if s.Chain == from.Chain && s.Last <= from.Position {
		return nil
	}
	v.reached = s.end()
	if !v.since.IsZero() && !s.Until.After(v.since) {
		return nil
	}
	if s.Chain != from.Chain || s.After > from.Position {
		v.rest.Incomplete = true
		from.Position = s.After
	}
	since := v.since
	v.since = time.Time{}
	if s.Marks == 0 && s.After == from.Position && since.IsZero() {
		v.rest.Commits += int64(s.Commits)
		return nil
	}
	err := v.load(ctx, s)
	if unusable(err) {
		v.rest.Commits += int64(s.Commits)
		v.rest.Incomplete = true
		return nil
	}
	if err != nil {
		return err
	}
	for c := range v.all {
		if c.Position <= from.Position || !c.Time.After(since) {
			continue
		}
		v.rest.Commits++
		if err := v.findMarks(c); err != nil {
			return err
		}
	}
	return nil
}

func (v *surveyor) findMarks(c Commit) error {
	for b := range c.Batches {
		for _, r := range b.Records {
			if r.Delete || !bytes.HasPrefix(r.Key, v.marks) {
				continue
			}
			if err := v.found(b.Shard, r.Key); err != nil {
				return err
			}
		}
	}
	return nil
}
