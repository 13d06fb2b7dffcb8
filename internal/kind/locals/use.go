package locals

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"
)

// Use gives one run of a slow handler or a task access to the values of its grain. A Use that asks
// for no value allocates nothing and takes no lock. After [Set.Begin], its methods are safe for
// concurrent use.
type Use struct {
	set    *Set
	grain  Grain
	resets uint64   // Set.resets when the run began
	used   []*value // guarded by Set.mu
	// Get sets the field "asked" before it reads the field "ended", and End does the opposite. So
	// at least one of two concurrent calls notices the other.
	asked, ended atomic.Bool
	canceled     atomic.Bool
	outlives     atomic.Bool
}

var errEnded = errors.New("cannot use a local value: the handler or task has returned, or its grain has left this node")

// Begin prepares u for a run at a grain. The caller must call [Use.End] when the run has returned.
func (s *Set) Begin(u *Use, g Grain) {
	u.set = s
	u.grain = g
	u.resets = s.resets.Load()
}

// Get returns the grain's value, and opens it if necessary. The value stays open until End or
// Discard is called, and then until the grain has been idle for the given time. If that time is not
// positive, the value stays open in an idle grain.
//
// Get fails with the error of the open function, or with the error of ctx. It also fails if the run
// has ended or was canceled, or if the set has been reset since the run began, unless [Use.Outlive] was called.
func (u *Use) Get(ctx context.Context, d *Definition, idleFor time.Duration) (any, error) {
	s := u.set
	u.asked.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch err := ctx.Err(); { // under the lock, so that a Delete after a cancellation finds every value
	case err != nil:
		return nil, err
	case u.canceled.Load():
		return nil, context.Canceled
	case u.over():
		return nil, errEnded
	}
	outlives := u.outlives.Load()
	if at := slices.IndexFunc(u.used, func(v *value) bool { return v.definition == d }); outlives && at >= 0 {
		return u.used[at].content, nil // the reset has retired it
	}
	v := s.acquire(u.grain, d)
	v.evicted = v.evicted || outlives
	v.idleFor = 0
	if idleFor > 0 {
		v.idleFor = max(1, idleFor.Milliseconds())
	}
	var err error
	if !v.ready {
		s.mu.Unlock()
		select {
		case <-v.opened:
			err = v.err
		case <-ctx.Done():
			err = ctx.Err()
		}
		s.mu.Lock()
	}
	if err == nil && u.over() {
		err = errEnded
	}
	if err != nil {
		s.release(v)
		return nil, err
	}
	if slices.Contains(u.used, v) {
		s.release(v) // a run counts as one user
	} else {
		u.used = append(u.used, v)
	}
	return v.content, nil
}

// SetCanceled sets whether Get fails as if its context were canceled. The context of a canceled task
// ends only when the cancellation is durable, and until then the task could open a value for a grain
// that has been deleted.
func (u *Use) SetCanceled(canceled bool) { u.canceled.Store(canceled) }

// Outlive lets the run go on after [Set.Reset], which it must precede. The run keeps its values, and those that it opens
// later are closed when it ends.
func (u *Use) Outlive() { u.outlives.Store(true) }

func (u *Use) over() bool {
	return u.ended.Load() || (u.resets != u.set.resets.Load() && !u.outlives.Load())
}

// Discard retires the values of a definition that Get has returned to this run, and ends the run's
// use of them.
func (u *Use) Discard(d *Definition) {
	s := u.set
	s.mu.Lock()
	defer s.mu.Unlock()
	u.used = slices.DeleteFunc(u.used, func(v *value) bool {
		if v.definition != d {
			return false
		}
		s.retire(v)
		s.release(v)
		return true
	})
}

// End ends the run's use of all values. It may be called even if [Set.Begin] was not.
func (u *Use) End() {
	u.ended.Store(true)
	if !u.asked.Load() {
		return
	}
	u.set.mu.Lock()
	defer u.set.mu.Unlock()
	for _, v := range u.used {
		u.set.release(v)
	}
	u.used = nil
}
