package scan

import (
	"bytes"
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
)

// The record of a held grain has the state from before its transaction, which may already have been
// acknowledged. A scan therefore waits for the holds that it meets, and then reads their records again. It
// need not wait for later holds, because their transactions began to commit after the scan did.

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
}

// noteHold adds a grain to the list if its record has a hold.
func noteHold[K string | []byte](held []*heldKey, shard uint32, key K, value []byte) []*heldKey {
	if e, _, _ := record.CutEnvelope(value); e.Hold != nil {
		return append(held, &heldKey{shard: shard, key: string(key), hold: bytes.Clone(e.Hold)})
	}
	return held
}

// readUnheld returns the record of a grain's state, given an earlier copy that may have a hold.
func (s *Scanner) readUnheld(ctx context.Context, shard uint32, name, key string, value []byte) ([]byte, error) {
	held := noteHold(nil, shard, key, value)
	if held == nil {
		return value, nil
	}
	err := s.awaitHolds(ctx, name, held)
	return held[0].record, err
}

// awaitHolds returns once the given holds of a kind have ended, and sets their records.
func (s *Scanner) awaitHolds(ctx context.Context, name string, held []*heldKey) error {
	if len(held) == 0 {
		return nil
	}
	began := time.Now()
	for pause := time.Millisecond; len(held) > 0; pause = min(2*pause, lastPoll) {
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		}
		var left []*heldKey
		for _, h := range held {
			value, err := s.readRecord(ctx, h.shard, record.AppendStateKey(nil, name, h.key))
			if err != nil {
				return err
			}
			h.record = value
			if e, _, _ := record.CutEnvelope(value); bytes.Equal(e.Hold, h.hold) {
				left = append(left, h)
			}
		}
		held = left
		if len(held) > 0 && time.Since(began) > holdTimeout {
			return failure.New(failure.StoreUnavailable, "%s/%s is held by a transaction whose home shard does not respond", name, held[0].key).After(time.Second)
		}
		if pause == lastPoll { // nobody asks about a hold whose grain is not in memory
			for _, h := range held {
				s.Load(ctx, name, h.key)
			}
		}
	}
	return nil
}
