package postgres

import (
	"fmt"
	"sync"

	"github.com/quern-io/quern/storage"
)

// A claim is what this process has written to one shard. The stores of a [Spread] share their claims.
type claim struct {
	mu   sync.Mutex
	last progress
}

// progress identifies a shard's last acknowledged raise or commit.
type progress struct {
	epoch uint64 // 0 if this process is not the owner
	time  int64
	id    int64 // of the commit's row in the table of commits, or 0 if it has no such row
}

func (c *claim) progress() progress {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last
}

func (c *claim) raised(r storage.Raised) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.OK && r.Epoch >= c.last.epoch {
		c.last = progress{epoch: r.Epoch, time: r.Time}
	}
}

// replace records p, unless this process has raised another epoch than the given one.
func (c *claim) replace(epoch uint64, p progress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last.epoch == epoch {
		c.last = p
	}
}

// acknowledged returns this process's last raise or commit of a shard, unless its loss was accepted.
func (s *Store) acknowledged(shard uint32) progress {
	if p := s.claims[shard].progress(); p.epoch > s.history.void[shard].Load() {
		return p
	}
	return progress{}
}

// checkClaim returns an error if the server may have lost commits of a shard whose row has the
// epoch stored. The caller's state dates from the epoch used, which is 0 if it has no state.
func (s *Store) checkClaim(shard uint32, stored, used uint64, timeline string) error {
	if err := s.checkTimeline(timeline); err != nil {
		return err
	}
	if raised := s.acknowledged(shard).epoch; stored < raised {
		s.history.suspect.Store(true) // not a proof of a loss, because a raise may have overtaken a read
		return fmt.Errorf("%w: shard %d has epoch %d, but this node raised it to %d", ErrBackwards, shard, stored, raised)
	}
	if used != 0 && used <= s.history.void[shard].Load() {
		return fmt.Errorf("%w: an operator has accepted the data of %s since shard %d had epoch %d", unverifiedError{}, s.name(), shard, used)
	}
	return nil
}

// lossError is an error of checkClaim in a Fenced verdict.
type lossError struct{ error }

func (e lossError) Unwrap() []error { return []error{e.error, storage.ErrLostCommits} }

// checkTimeline returns an error unless the server may be used and is still on the given timeline.
func (s *Store) checkTimeline(timeline string) error {
	now := s.history.verdict.Load()
	if err := s.objection(now); err != nil {
		return err
	}
	if differ(timeline, now.timeline) {
		return fmt.Errorf("%w: a call reached timeline %q, but the server is now on timeline %q", ErrTimeline, timeline, now.timeline)
	}
	return nil
}
