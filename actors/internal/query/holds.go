package query

import (
	"bytes"
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// The record of a held grain has the state from before its transaction, which may already have been
// acknowledged. A scan therefore waits for the holds that it meets, and then reads their records again. It
// need not wait for later holds, because their transactions began to commit after the scan did.
//
// A store that is full cannot end a hold. A scan then uses the state that the hold's outcome implies.

const (
	// holdTimeout is how long a scan waits for a hold. It exceeds the time in which a lost node is replaced.
	holdTimeout = 10 * time.Second
	lastPoll    = 100 * time.Millisecond
)

// heldKey is a grain whose record had a hold.
type heldKey struct {
	shard uint32
	key   string
	hold  []byte
	// record is the grain's record after the hold has ended; see awaitHolds.
	record []byte
	// refused is the error with which the store has refused to end the hold, or nil. The record is then the one
	// that the grain will have, and effects are those of the hold if it commits.
	refused error
	effects *storev1.Effects
}

// noteHold adds a grain to the list if its record has a hold.
func noteHold[K string | []byte](held []*heldKey, shard uint32, key K, value []byte) []*heldKey {
	if e, _, _ := record.CutHeader(value); e.Hold != nil {
		return append(held, &heldKey{shard: shard, key: string(key), hold: bytes.Clone(e.Hold)})
	}
	return held
}

// awaitEffects waits until the store has all effects of the hold in a copy of a grain's record, if there is one,
// apart from those on the state.
func (s *Scanner) awaitEffects(ctx context.Context, shard uint32, name, key string, value []byte) error {
	held := noteHold(nil, shard, key, value)
	if held == nil {
		return nil
	}
	h := held[0]
	if err := s.awaitHolds(ctx, name, held); err != nil {
		return err
	}
	if !record.ChangesOnlyState(h.effects) {
		return failure.Wrap(h.refused, failure.Overloaded, "%s/%s has changes of a transaction that cannot be stored yet: %v", name, key, h.refused).After(time.Second)
	}
	return nil
}

// CommittedHold is a hold whose transaction has committed.
type CommittedHold struct {
	Shard     uint32
	Kind, Key string
	Effects   *storev1.Effects
	record    []byte // of the grain's state
}

// EachCommittedHold passes to visit the holds that a record of decisions names, unless they have ended. The
// function read returns a record, or nil.
func (s *Scanner) EachCommittedHold(decisions []byte, read func(shard uint32, key []byte) ([]byte, error), visit func(CommittedHold) error) error {
	all, err := record.DecodeDecisions(decisions)
	if err != nil {
		return err
	}
	for _, decision := range all {
		for _, of := range decision.GetHolds() {
			shard := keyspace.Shard(of.GetKey(), uint32(s.Shards))
			stored, err := read(shard, record.AppendStateKey(nil, of.GetKind(), of.GetKey()))
			if err != nil {
				return err
			}
			hold, err := record.HoldOf(stored)
			if err != nil {
				return err
			}
			if hold == nil || !record.Commits(decision, hold.GetAttempt().GetNumber(), record.HoldName(of.GetKind(), of.GetKey(), hold)) {
				continue
			}
			err = visit(CommittedHold{Shard: shard, Kind: of.GetKind(), Key: of.GetKey(), Effects: hold.GetEffects(), record: stored})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitHolds returns once the given holds of a kind have ended or have a known outcome, and sets their records.
func (s *Scanner) awaitHolds(ctx context.Context, name string, held []*heldKey) error {
	if len(held) == 0 {
		return nil
	}
	began := time.Now()
	pauses := backoff.New(time.Millisecond, lastPoll)
	for len(held) > 0 {
		pause := pauses.Next()
		if !wake.After(pause, ctx.Done()) {
			return ctx.Err()
		}
		if pause == lastPoll { // nobody asks about a hold whose grain is not in memory
			s.resolve(ctx, name, held, began.Add(holdTimeout))
		}
		var left []*heldKey
		for _, h := range held {
			value, err := s.readRecord(ctx, h.shard, record.AppendStateKey(nil, name, h.key))
			if err != nil {
				return err
			}
			if !h.update(value) {
				left = append(left, h)
			}
		}
		held = left
		if len(held) > 0 && time.Since(began) > holdTimeout {
			return failure.New(failure.StoreUnavailable, "%s/%s is held by a transaction that cannot end, because its home or the grain's own shard does not respond", name, held[0].key).After(time.Second)
		}
	}
	return nil
}

// resolve tries to end some holds, and notes the outcomes of those whose end the store refuses.
func (s *Scanner) resolve(ctx context.Context, name string, held []*heldKey, until time.Time) {
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	var all sync.WaitGroup
	for _, h := range held {
		hold, err := record.DecodeHold(h.hold)
		if err != nil {
			continue
		}
		all.Go(func() {
			var commits bool
			commits, h.refused = s.Resolve(ctx, name, h.key, hold)
			if commits {
				h.effects = hold.GetEffects()
			}
		})
	}
	all.Wait()
}

// update takes the grain's current record, and reports whether the scan can continue.
func (h *heldKey) update(value []byte) bool {
	e, _, _ := record.CutHeader(value)
	if !bytes.Equal(e.Hold, h.hold) {
		*h = heldKey{shard: h.shard, key: h.key, record: value}
		return true
	}
	if h.refused == nil {
		return false
	}
	h.record = record.EndHold(value, h.effects)
	return true
}

// foresee gives the hits whose holds the store has refused to end the records that they will have.
func foresee(hits []*hit, held []*heldKey) {
	for _, of := range held {
		if of.refused == nil {
			continue
		}
		for _, h := range hits {
			if e, _, _ := record.CutHeader(h.record); h.key == of.key && bytes.Equal(e.Hold, of.hold) {
				h.record = of.record
			}
		}
	}
}
