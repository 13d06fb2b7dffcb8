package embedded

import (
	"errors"
	"time"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/states"
)

// supervise recovers the store whenever it breaks, starts early checkpoints, and trims the kept log, until Close.
func (s *Store) supervise() {
	defer close(s.supervised)
	var trim <-chan time.Time
	if s.o.KeepLog {
		ticker := time.NewTicker(trimEvery)
		defer ticker.Stop()
		trim = ticker.C
	}
	for {
		select {
		case <-s.closing:
			return
		case <-s.broken:
			s.recover()
		case <-s.early:
			s.freezeEarly()
		case <-trim:
			s.trimLog()
		}
	}
}

// freezeEarly starts a checkpoint of the active tail, unless that tail is empty.
func (s *Store) freezeEarly() {
	s.write <- struct{}{}
	defer func() { <-s.write }()
	s.mu.Lock()
	g, phase := s.mu.gen, s.mu.phase
	s.mu.Unlock()
	if phase == phaseOpen {
		g.freezeAt(1)
		s.metrics.unflushed.Set(float64(g.Active().Bytes()))
	}
}

// failed marks the store as broken because of err, if g is the current generation. The method does
// not block and may be called while Pebble holds its locks.
func (s *Store) failed(g *generation, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.gen != g || s.mu.phase != phaseOpen {
		return
	}
	s.mu.cause = err
	s.change(phaseBroken)
	if !errors.Is(err, states.ErrCompacted) {
		s.o.Logger.Error("store is broken, recovering", causeOf(err))
	}
	wake.Signal(s.broken)
}

// recover replaces the failed generation with a new generation. The method retries until it
// succeeds or the store is closed.
func (s *Store) recover() {
	s.mu.Lock()
	old := s.mu.gen
	s.mu.Unlock()
	old.Fence().Drain()
	s.write <- struct{}{}
	defer func() { <-s.write }()
	s.retire(old)
	if !errors.Is(old.Failure(), states.ErrCompacted) {
		s.metrics.recoveries.Inc()
	}
	pauses := backoff.New(s.o.RetryMin, s.o.RetryMax)
	for {
		g, err := s.openGeneration(old)
		if err == nil {
			s.install(g)
			return
		}
		if errors.Is(err, ErrCorrupt) {
			s.mu.Lock()
			s.mu.cause = err
			s.mu.Unlock()
		}
		pause := pauses.Next()
		if pause <= s.o.RetryMin {
			s.o.Logger.Error("store recovery failed, retrying", causeOf(advised(err, s.o.Dir)))
		}
		if !wake.After(pause, s.closing) {
			return
		}
	}
}

// install makes g the current generation.
func (s *Store) install(g *generation) {
	s.mu.Lock()
	recovered := s.mu.phase == phaseBroken && !errors.Is(s.mu.cause, states.ErrCompacted)
	s.mu.gen = g
	if s.mu.phase != phaseClosed {
		s.mu.cause = nil
		s.change(phaseOpen)
	}
	s.mu.Unlock()
	if recovered {
		s.o.Logger.Info("store recovered")
	}
	// Store.failed ignores failures that occur before g is installed, so check for such a failure
	// now.
	if err := g.Failure(); err != nil {
		s.failed(g, err)
	}
}
