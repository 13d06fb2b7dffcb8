package segments

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// gapPatience is how long a gap must last before a Tail reports it. A listing is not atomic, so it can have a new
// segment without the one before.
const gapPatience = 10 * time.Second

// placePatience is how long the place may fail before a Tail reports that.
const placePatience = 2 * time.Minute

// Tail reads a chain that is still growing. One goroutine may use it.
type Tail struct {
	place   Place
	reached Stop
	// stuck is the time since which reads have failed at reached, or zero.
	stuck time.Time
}

// Tail returns a Tail for the commits after a stop.
func (l *Log) Tail(from Stop) *Tail { return &Tail{place: l.place, reached: from} }

// Read calls yield for the commits that have been shipped since the last call, and reports whether they lead to the end
// of the log. It returns ErrUnreachable, a *Fork, an error of yield, or the place's error.
func (t *Tail) Read(ctx context.Context, yield func(Commit) error) (atEnd bool, _ error) {
	from := t.reached
	var refusal error
	err := t.advance(ctx, func(c Commit) error {
		refusal = yield(c)
		return refusal
	})
	if err == nil || t.reached.Point != from.Point {
		t.stuck = time.Time{}
	}
	if _, forked := errors.AsType[*Fork](err); err == nil || forked || refusal != nil || ctx.Err() != nil {
		return err == nil, err
	}
	patience := placePatience
	if errors.Is(err, ErrUnreachable) {
		patience = gapPatience
	}
	t.stuck = cmp.Or(t.stuck, time.Now())
	if time.Since(t.stuck) < patience {
		return false, nil
	}
	return false, err
}

func (t *Tail) advance(ctx context.Context, yield func(Commit) error) error {
	l, err := List(ctx, t.place, t.reached.Point)
	if err != nil {
		return err
	}
	if err := l.CheckWriters(ctx, t.reached.Chain, End().Position); err != nil {
		return err
	}
	t.reached, err = l.Follow(ctx, t.reached, End(), yield)
	return err
}
