package segments

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// What a shipper has stored can disappear. So whenever a shipper reads its base again, it first lists a part
// of the log between the base and the tip, and the next audit continues there. The number of requests is
// therefore the same for a log of any length.
//
//   - After a hole, the chain goes on, but needs a backup that is beyond the hole.
//   - Without the tip, the shipper starts over, as if its node had been restarted.
//   - After a fork, it begins a new chain.
//
// The base is read after the listing, because a hole that pruning has left always precedes the newest backup.

const (
	// auditEvery is the interval between two audits while the log grows. Otherwise it is baseEvery.
	auditEvery = 30 * time.Second
	// auditSegments is the most segments that an audit lists. A bucket returns 1000 keys for a request.
	auditSegments = 900
)

// audit lists the next part of the log, if that is due, and takes note of the damage that readers have found.
func (s *Shipper) audit(ctx context.Context) error {
	s.mu.Lock()
	base, anchored := s.mu.base, s.anchored()
	damaged, damage := s.mu.damaged, s.mu.damage
	s.mu.damage = nil
	s.mu.Unlock()
	if damage != nil && damaged.Chain == s.tip.Chain {
		s.whole = max(s.whole, damaged.Position)
		s.loss = damage
		s.onlyWitness = true
	}
	if !anchored || !s.trusted || time.Now().Before(s.nextBase) {
		return nil
	}
	if s.agreedFrom != base {
		s.agreed = make(map[overlap]bool)
		s.agreedFrom = base
	}
	from := base
	if base.Before(s.audited) && s.audited.Chain == base.Chain {
		from = s.audited
	}
	from.Position = min(from.Position, s.tip.Last)

	found, err := s.auditFrom(ctx, from, auditSegments)
	if err == nil && found.partial && (found.stranded.Chain != "" || found.reached == from) { // the listing may be unsorted
		found, err = s.auditFrom(ctx, from, unlimited)
	}
	if _, forked := errors.AsType[*Fork](err); forked {
		s.fork = err
		return nil
	}
	if err != nil {
		return err
	}
	reached, stranded := found.reached, found.stranded
	s.audited = Point{}
	switch {
	case stranded.Chain != "":
		s.whole = max(s.whole, stranded.After)
		s.loss = fmt.Errorf("a segment is missing before %s/%s", s.place, stranded.key())
	case found.partial && reached.Position < s.tip.Last:
		s.audited = reached
	case found.empty || reached.Position < s.tip.Last:
		s.loss = fmt.Errorf("%s/%s is missing", s.place, s.tip.key())
		s.forgotten = max(s.forgotten, s.tip.Chain)
		s.tip = Segment{}
		s.listed = ""
		s.distrust()
	}
	return nil
}

// findings describe a listing of a chain.
type findings struct {
	reached Point
	// stranded is the first segment beyond a hole that no later one has covered.
	stranded       Segment
	partial, empty bool
}

// auditFrom follows a limited number of segments from a point to the tip. It returns a *Fork or the place's error.
func (s *Shipper) auditFrom(ctx context.Context, from Point, limit int) (findings, error) {
	all, partial, err := list(ctx, s.place, root+from.Chain+"/", from.key(), limit)
	found := findings{reached: from, partial: partial, empty: len(all) == 0}
	for _, next := range all {
		switch {
		case found.reached.Position >= s.tip.Last:
		case next.After <= found.reached.Position:
			found.reached = next.end()
			found.stranded = Segment{}
		case found.stranded.Chain == "":
			found.stranded = next
		}
	}
	if err == nil && (s.active || s.claiming) {
		err = (&Log{place: s.place, all: all, agreed: s.agreed}).CheckWriters(ctx, from.Chain, End().Position)
	}
	return found, err
}

// reportLoss reports a gap if something has been lost without which no backup leads to the tip.
func (s *Shipper) reportLoss() {
	if !s.trusted || s.lookErr != nil || s.rival != "" {
		return
	}
	s.mu.Lock()
	base := s.mu.base
	s.mu.Unlock()
	switch {
	case leads(base, Point{Chain: s.tip.Chain, Position: s.whole}):
		s.onlyWitness = false
	case s.loss != nil:
		s.cfg.Gap(s.loss)
	}
	s.loss = nil
}

// Damaged tells the shipper that a part of a chain cannot be read, which ends at a point.
func (s *Shipper) Damaged(end Point, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.damage == nil || s.mu.damaged.Before(end) {
		s.mu.damaged, s.mu.damage = end, cause
	}
	s.mu.recheck = true
}

// Recheck makes the next cycle check that the place still has the backup and the log.
func (s *Shipper) Recheck() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.recheck = true
}
