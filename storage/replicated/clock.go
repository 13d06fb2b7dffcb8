package replicated

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"
)

// clockTimeout is how long Clock waits for the voters.
const clockTimeout = time.Second

// Clock returns the median of the voters' clocks, as of the midpoint of the call. With an even
// number of clocks, Clock uses the earlier of the middle two. In a group of three, a node whose
// clock is wrong can therefore detect the error. Clock returns ErrNoMajority, ErrClosed or the
// context's error.
func (s *Store) Clock(ctx context.Context) (time.Time, error) {
	ctx, end, err := s.begin(ctx)
	if err != nil {
		return time.Time{}, err
	}
	defer end()
	began, now := time.Now(), s.others.now()
	ctx, cancel := context.WithTimeoutCause(ctx, clockTimeout, ErrNoMajority)
	defer cancel()
	_, members, err := s.disk.InitialState()
	if err != nil {
		return time.Time{}, err
	}
	voters := members.GetVoters()
	ahead := s.others.clocks(ctx, voters)
	if len(ahead) <= len(voters)/2 {
		why := cmp.Or[error](context.Cause(ctx), ErrNoMajority)
		return time.Time{}, fmt.Errorf("replicated: compare clocks: %d of %d voters responded: %w", len(ahead), len(voters), why)
	}
	slices.Sort(ahead)
	return now.Add(time.Since(began)/2 + ahead[(len(ahead)-1)/2]), nil
}

// clocks returns how far each given replica's clock is ahead of the local clock. The result omits
// replicas that do not respond before ctx ends.
func (t *transport) clocks(ctx context.Context, members []uint64) (ahead []time.Duration) {
	answers := make(chan *frames, len(members))
	for _, id := range members {
		if id == t.id.member {
			answers <- &frames{}
			continue
		}
		t.running.Go(func() {
			f, err := t.open(ctx, connKey{id, carriesUrgent})
			if err == nil {
				t.close(f.conn)
			}
			answers <- f // nil if the replica did not respond
		})
	}
	for range members {
		select {
		case f := <-answers:
			if f != nil {
				ahead = append(ahead, f.ahead)
			}
		case <-ctx.Done():
			return ahead
		}
	}
	return ahead
}
