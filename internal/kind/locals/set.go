package locals

import (
	"container/heap"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Grain identifies the grain that a value belongs to.
type Grain struct{ Kind, Key string }

// Counts holds the metrics of a node's local values.
type Counts struct {
	// Opened counts the values that were opened, and Closed counts the values whose close function
	// has ended.
	Opened, Closed atomic.Uint64
	// Failures counts the open functions that failed or panicked, and the close functions that
	// panicked or exceeded [CloseLimit].
	Failures atomic.Uint64
}

// Set holds the local values of one shard. It is safe for concurrent use. Its methods never run an
// open or a close function on the calling goroutine, so a turn may call any method that takes no
// context.
type Set struct {
	now    func() int64
	log    *slog.Logger
	counts *Counts
	size   atomic.Int64  // the number of values that are not gone
	resets atomic.Uint64 // the number of calls of Reset; changed only under mu

	mu      sync.Mutex // guards the fields below, and the mutable fields of values and uses
	grains  map[Grain][]*value
	unused  unusedValues
	closing int           // the number of values that are closing
	changed chan struct{} // closed when the next value is gone; nil if nobody is waiting
}

// NewSet returns an empty set. The function "now" returns the shard's time in milliseconds, and may
// be called from any goroutine.
func NewSet(now func() int64, log *slog.Logger, counts *Counts) *Set {
	return &Set{now: now, log: log, counts: counts}
}

// Empty reports whether the set has no values. It takes no lock.
func (s *Set) Empty() bool { return s.size.Load() == 0 }

// Has reports whether a grain has a value that is not gone.
func (s *Set) Has(g Grain) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.grains[g]) > 0
}

// Touch records that a grain is not idle.
func (s *Set) Touch(g Grain) {
	s.each(g, func(v *value) { v.activeAt = s.now() })
}

// Evict closes each value of a grain as soon as the value has no users. Until then, new users share
// the value.
func (s *Set) Evict(g Grain) {
	s.each(g, func(v *value) {
		v.evicted = true
		if v.users == 0 {
			s.retire(v)
		}
	})
}

// Delete retires the values of a grain.
func (s *Set) Delete(g Grain) { s.each(g, s.retire) }

func (s *Set) each(g Grain, f func(*value)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range s.grains[g] {
		f(v)
	}
}

// Reset retires all values. A Use that began before the call can get no more values.
func (s *Set) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resets.Add(1)
	for _, values := range s.grains {
		for _, v := range values {
			s.retire(v)
		}
	}
}

// CloseIdle closes the values whose grains have been idle for long enough. It returns the time
// after which it should be called again, or 0 if no value is waiting to become idle.
func (s *Set) CloseIdle() (next time.Duration) {
	if s.Empty() {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for now := s.now(); len(s.unused) > 0; {
		switch v := s.unused[0]; {
		case v.checkAt > now:
			return time.Duration(v.checkAt-now) * time.Millisecond
		case v.idleAt() > now: // the grain was touched
			v.checkAt = v.idleAt()
			heap.Fix(&s.unused, 0)
		default:
			s.retire(v)
		}
	}
	return 0
}

// AwaitCloses waits until no value is closing, or until ctx ends.
func (s *Set) AwaitCloses(ctx context.Context) error {
	return s.await(ctx, func() bool { return s.closing == 0 })
}

// AwaitEmpty waits until all values are gone, or until ctx ends.
func (s *Set) AwaitEmpty(ctx context.Context) error { return s.await(ctx, s.Empty) }

func (s *Set) await(ctx context.Context, done func() bool) error {
	for {
		s.mu.Lock()
		if done() {
			s.mu.Unlock()
			return nil
		}
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed := s.changed
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// acquire adds a user to a grain's value, and starts to open the value if the grain has none. The
// caller must hold s.mu.
func (s *Set) acquire(g Grain, d *Definition) *value {
	var closing []*value
	for _, v := range s.grains[g] {
		switch {
		case v.definition != d:
		case !v.retired:
			v.users++
			s.unused.remove(v)
			return v
		case v.users == 0:
			closing = append(closing, v)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	v := &value{definition: d, grain: g, cancel: cancel, opened: make(chan struct{}), gone: make(chan struct{}), users: 1, index: -1}
	if s.grains == nil {
		s.grains = make(map[Grain][]*value)
	}
	s.grains[g] = append(s.grains[g], v)
	s.size.Add(1)
	go s.open(ctx, v, closing)
	return v
}

// release removes a user from a value. The caller must hold s.mu.
func (s *Set) release(v *value) {
	v.users--
	switch {
	case v.users > 0:
	case v.retired:
		s.startClose(v)
	case v.evicted || !v.ready:
		s.retire(v)
	case v.idleFor > 0:
		v.activeAt = s.now()
		v.checkAt = v.idleAt()
		heap.Push(&s.unused, v)
	}
}

// retire keeps new users from getting a value, and closes the value if it has no users. The caller
// must hold s.mu.
func (s *Set) retire(v *value) {
	if v.retired {
		return
	}
	v.retired = true
	if v.users == 0 {
		s.unused.remove(v)
		s.startClose(v)
	}
}

func (s *Set) startClose(v *value) {
	s.closing++
	go s.close(v)
}

// forget removes a value that was closing.
func (s *Set) forget(v *value) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rest := slices.DeleteFunc(s.grains[v.grain], func(other *value) bool { return other == v }); len(rest) > 0 {
		s.grains[v.grain] = rest
	} else {
		delete(s.grains, v.grain)
	}
	s.closing--
	if s.size.Add(-1) == 0 {
		s.grains, s.unused = nil, nil // free the memory, because maps and slices never shrink
	}
	close(v.gone)
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}
