package segments

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"sync"
)

// readAhead is the number of segments that Skim requests at a time. A busy store has one for each second, so
// the latency of a bucket would otherwise dominate.
const readAhead = 16

// Break is the error for a part of a chain that cannot be read.
type Break struct {
	Cause error
	// End is the last position of that part.
	End uint64
}

func (b *Break) Error() string { return b.Cause.Error() }

// Skim calls yield for the commits after a point, in order, but fetches only the segments that wanted
// selects. It may also ask wanted in advance. Skim ends with the segment that has the position end, or earlier
// if that segment has not been shipped yet. It returns the point that it has reached, and a *Break, an error of
// yield, or the place's error.
func Skim(ctx context.Context, place Place, from Point, end uint64, wanted func(Segment) bool, yield func(Commit) error) (Point, error) {
	reached, err := skim(ctx, place, Stop{Point: from}, end, wanted, yield)
	return reached.Point, err
}

// Verify reads the log after a stop, and returns the last stop to which it leads, or the place's error.
func Verify(ctx context.Context, place Place, from Stop) (Stop, error) {
	reached, err := skim(ctx, place, from, math.MaxUint64, func(Segment) bool { return true }, func(Commit) error { return nil })
	if _, broken := errors.AsType[*Break](err); broken {
		return reached, nil
	}
	return reached, err
}

func skim(ctx context.Context, place Place, from Stop, end uint64, wanted func(Segment) bool, yield func(Commit) error) (Stop, error) {
	if from.Position >= end {
		return from, nil
	}
	k := skimmer{end: end, wanted: wanted, yield: yield, opened: &opened{Place: place}}
	k.follower = follower{reader: reader{place: k.opened}, reached: from}
	var window []Segment
	more := true
	err := list(ctx, place, from.Point, func(s Segment) bool {
		window = append(window, s)
		if len(window) == readAhead || s.Last >= end {
			more = k.takeAll(ctx, window)
			window = window[:0]
		}
		return more
	})
	if err == nil && more {
		k.takeAll(ctx, window)
	}
	if err := cmp.Or(k.failed, err); err != nil || k.broken == nil {
		return k.follower.reached, err
	}
	return k.follower.reached, k.broken
}

// skimmer is the state of a call of Skim.
type skimmer struct {
	follower follower
	opened   *opened
	end      uint64
	wanted   func(Segment) bool
	yield    func(Commit) error

	// broken is set unless the last segment has continued the chain. A later one may still overlap the break.
	broken *Break
	failed error
}

// takeAll advances through some segments, and reports whether further ones are needed.
func (k *skimmer) takeAll(ctx context.Context, window []Segment) bool {
	var keys []string
	for _, s := range window {
		if k.broken == nil && s.Last > k.follower.reached.Position && k.wanted(s) {
			keys = append(keys, s.key())
		}
	}
	k.opened.open(ctx, keys)
	defer k.opened.close()
	for _, s := range window {
		if !k.take(ctx, s) {
			return false
		}
	}
	return true
}

func (k *skimmer) take(ctx context.Context, s Segment) bool {
	f := &k.follower
	if s.Chain != f.reached.Chain {
		k.broken = cmp.Or(k.broken, &Break{Cause: errors.New("the log has a gap"), End: k.end})
		return false
	}
	f.yield = nil
	if k.wanted(s) {
		f.yield = k.yield
	}
	k.failed = f.take(ctx, s)
	switch {
	case f.broken == nil:
		k.broken = nil
	case k.broken == nil && s.After > f.reached.Position:
		k.broken = &Break{Cause: f.broken, End: s.After}
	case k.broken == nil:
		k.broken = &Break{Cause: f.broken, End: s.Last}
	}
	return k.failed == nil && f.reached.Position < k.end
}

// opened is a place of which some objects have been requested, but not read. They take no memory meanwhile.
type opened struct {
	Place

	objects map[string]io.ReadCloser
}

// open requests objects concurrently. It ignores errors, which Get meets again.
func (o *opened) open(ctx context.Context, keys []string) {
	o.objects = make(map[string]io.ReadCloser, len(keys))
	var mu sync.Mutex
	var requests sync.WaitGroup
	for _, key := range keys {
		requests.Go(func() {
			if in, err := o.Place.Get(ctx, key); err == nil {
				mu.Lock()
				defer mu.Unlock()
				o.objects[key] = in
			}
		})
	}
	requests.Wait()
}

// Get implements Place.
func (o *opened) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	in, found := o.objects[key]
	if !found {
		return o.Place.Get(ctx, key)
	}
	delete(o.objects, key)
	return in, nil
}

// close gives up the objects that nobody has got.
func (o *opened) close() {
	for _, in := range o.objects {
		_ = in.Close() // nothing was read
	}
	o.objects = nil
}
