package segments

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/text/moment"
)

// ErrUnreachable means that the log does not lead to the requested time. The message names the last
// time that it does lead to.
var ErrUnreachable = errors.New("backup: cannot reach that time")

// Stop is a point together with the time at which the store was there.
type Stop struct {
	Point

	Time time.Time
}

// Log is the result of one listing of a place. One goroutine may use it.
type Log struct {
	// Progress, if set, is called with the number of segments that Follow or Verify has read, and their total.
	Progress func(done, total int64)

	place Place
	all   []Segment // in the order of their keys
	// agreed has the overlaps that CheckWriters need not read again.
	agreed map[overlap]bool
}

// List returns the segments of a source that end at a point or after it, including those of later chains. If from
// is no point, it returns the segments of all sources.
func List(ctx context.Context, place Place, from Point) (*Log, error) {
	dir, after := root, ""
	if from.Chain != "" {
		dir, after = root+from.Source()+"/", from.key()
	}
	all, _, err := list(ctx, place, dir, after, unlimited)
	return &Log{place: place, all: all, agreed: make(map[overlap]bool)}, err
}

// from returns the segments of a source that end at a point or after it.
func (l *Log) from(p Point) []Segment {
	rest := l.all[sort.Search(len(l.all), func(i int) bool { return !l.all[i].end().Before(p) }):]
	return rest[:sort.Search(len(rest), func(i int) bool { return !strings.HasPrefix(rest[i].Chain, p.Source()) })]
}

// chain returns the segments of a chain.
func (l *Log) chain(name string) []Segment {
	rest := l.from(Point{Chain: name})
	return rest[:sort.Search(len(rest), func(i int) bool { return rest[i].Chain != name })]
}

// Latest returns the latest time of a segment of a source other than the given one, or zero.
func (l *Log) Latest(except string) (latest time.Time) {
	for _, s := range l.all {
		if s.end().Source() != except {
			latest = later(latest, s.Until)
		}
	}
	return latest
}

// Follow calls yield for the commits that lead from a stop to a goal, in order, and returns the stop that it has
// reached. It returns ErrUnreachable, an error of yield, or the place's error. If yield is nil, Follow fetches no
// segment, and so cannot notice damage.
func (l *Log) Follow(ctx context.Context, from Stop, to Goal, yield func(Commit) error) (Stop, error) {
	for _, s := range l.from(from.Point) { // a segment that ends at the stop may show that nothing followed for a while
		if s.end() != from.Point {
			break
		}
		if !l.misdated(s) {
			from.Time = later(from.Time, s.Until)
		}
	}
	reached, err := l.walk(ctx, from, to.Position, func(Segment) bool { return yield != nil }, func(c Commit) error {
		if c.Position > to.Position {
			return nil
		}
		return yield(c)
	})
	_, broken := errors.AsType[*Break](err)
	switch {
	case err != nil && !broken:
		return reached, err
	case reached.Position >= to.Position, !to.Time.IsZero() && !reached.Time.Before(to.Time):
		reached.Position = min(reached.Position, to.Position)
		reached.Time = cmp.Or(to.Time, reached.Time)
		return reached, nil
	case len(l.chain(from.Chain)) == 0:
		err = fmt.Errorf("%s/%s%s is missing", l.place, root, from.Chain)
	case !broken && to == End():
		return reached, nil
	}
	return reached, Unreachable(cmp.Or(err, errors.New("the log ends before it")), reached.Time)
}

// Unreachable returns an ErrUnreachable with its cause, and with the last time that can be reached.
func Unreachable(cause error, last time.Time) error {
	return fmt.Errorf("%w: %w; the last time that can be reached is %s", ErrUnreachable, cause, moment.Format(last))
}

// Verify reads the log after a stop, and returns the last stop to which it leads, or the place's error.
func (l *Log) Verify(ctx context.Context, from Stop) (Stop, error) {
	to := End()
	err := l.CheckWriters(ctx, from.Chain, to.Position)
	if fork, ok := errors.AsType[*Fork](err); ok {
		to.Position = max(fork.Common.Position, from.Position)
	} else if err != nil {
		return from, err
	}
	reached, err := l.Follow(ctx, from, to, func(Commit) error { return nil })
	if errors.Is(err, ErrUnreachable) {
		return reached, nil
	}
	return reached, err
}

// Break is the error for a part of a chain that cannot be read.
type Break struct {
	Cause error
	// End is the last position of that part.
	End uint64
}

func (b *Break) Error() string { return b.Cause.Error() }

// Skim calls yield for the commits after a point, in order, but fetches only the segments that wanted
// selects. It may also ask wanted in advance. Skim ends with the segment that has the position end, or earlier
// if that segment has not been shipped yet. It returns the point that it has reached, and a *Break, a *Fork, an
// error of yield, or the place's error.
func Skim(ctx context.Context, place Place, from Point, end uint64, wanted func(Segment) bool, yield func(Commit) error) (Point, error) {
	if from.Position >= end {
		return from, nil
	}
	l, err := List(ctx, place, from)
	if err != nil {
		return from, err
	}
	if err := l.CheckWriters(ctx, from.Chain, end); err != nil {
		return from, err
	}
	reached, err := l.walk(ctx, Stop{Point: from}, end, wanted, yield)
	return reached.Point, err
}

// walk is like Skim. It takes a segment only if that has the next position.
func (l *Log) walk(ctx context.Context, reached Stop, end uint64, wanted func(Segment) bool, yield func(Commit) error) (Stop, error) {
	rest := l.from(Point{reached.Chain, reached.Position + 1})
	needed := sort.Search(len(rest), func(i int) bool { return rest[i].Chain != reached.Chain || (i > 0 && rest[i-1].Last >= end) })
	ahead := &prefetcher{Place: l.place, coming: rest[:needed], wanted: wanted}
	defer ahead.close()
	r := reader{place: ahead}
	var broken error // why the last segments were of no use; a later one may still overlap them
	for i := 0; i < len(rest) && reached.Position < end; i++ {
		s := rest[i]
		switch {
		case s.Chain != reached.Chain:
			return reached, cmp.Or[error](broken, &Break{errors.New("the log has a gap, and the backup that closes it is later or unfinished"), end})
		case s.Last <= reached.Position:
			continue
		case s.After > reached.Position:
			if broken == nil {
				broken = &Break{fmt.Errorf("a segment is missing before %s/%s", l.place, s.key()), s.After}
			}
			continue
		case wanted(s):
			err := r.load(ctx, s)
			if unusable(err) {
				broken = cmp.Or[error](broken, &Break{err, s.Last})
				continue
			}
			if err != nil {
				return reached, err
			}
			for c := range r.all {
				if c.Position <= reached.Position {
					continue
				}
				if err := yield(c); err != nil {
					return reached, err
				}
				reached.Position = c.Position
			}
			if l.Progress != nil {
				l.Progress(int64(min(i+1, needed)), int64(needed))
			}
		}
		broken = nil
		reached.Position = s.Last
		if !l.misdated(s) {
			reached.Time = later(reached.Time, s.Until)
		}
	}
	return reached, broken
}

// Rest describes the part of a source's log that follows a stop.
type Rest struct {
	Commits int64
	// Incomplete is set if that part begins after the stop, or has a gap, a fork, or a missing or damaged segment.
	Incomplete bool
}

// Survey describes the log after a stop, including later chains. It calls found for each record there
// whose key has the prefix marks, apart from deletions. That must be the prefix with which the log was
// shipped. If the stop is the [Start] of a source, its time selects the commits. Survey returns an error of
// found, or the place's error.
func (l *Log) Survey(ctx context.Context, from Stop, marks []byte, found func(shard uint32, key []byte) error) (Rest, error) {
	rest := widest(l.from(from.Point))
	ahead := &prefetcher{Place: l.place, coming: rest, wanted: func(s Segment) bool { return s.Marks > 0 }}
	defer ahead.close()
	v := surveyor{place: ahead, reached: from.Point, marks: marks, found: found}
	if IsChain(from.Chain) {
		err := l.CheckWriters(ctx, from.Chain, End().Position)
		_, forked := errors.AsType[*Fork](err)
		if err != nil && !forked {
			return Rest{}, err
		}
		v.rest.Incomplete = forked || len(l.chain(from.Chain)) == 0
	} else {
		v.since = from.Time
	}
	for _, s := range rest {
		if err := v.take(ctx, s); err != nil {
			return v.rest, err
		}
	}
	return v.rest, nil
}

// widest returns sorted segments without those that begin inside a later one.
func widest(all []Segment) (kept []Segment) {
	for _, s := range slices.Backward(all) {
		if n := len(kept); n == 0 || kept[n-1].Chain != s.Chain || s.After <= kept[n-1].After {
			kept = append(kept, s)
		}
	}
	slices.Reverse(kept)
	return kept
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
