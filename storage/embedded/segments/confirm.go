package segments

import (
	"bytes"
	"context"
	"fmt"
	"maps"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/storage"
)

// A replica knows a position only by its number and its term, and a cluster that was cloned or rolled back uses both
// again. Before a replica continues what others have shipped, it therefore compares that with its own log.

// errForeign means that the newest chain is not the history of this store.
var errForeign = fmt.Errorf("%w: the log has another history of the store, as after a rollback", storage.ErrLogGap)

// sample is the last segment with commits that another writer has added to the newest chain, or else its first one.
type sample struct {
	Segment

	// previous was the tip before it.
	previous Segment
}

// joinOthers is like join for a replica, given the end of its log since the last listing.
func (s *Shipper) joinOthers(ctx context.Context, end storage.Position) error {
	if s.tip.Chain != "" && s.tip.Last > end.Number {
		s.foreign = s.tip.Chain
	}
	// A chain without a sample has only its position to show, which another copy of the store may have reached too.
	unproven := s.sample.Commits == 0 && s.tip.Chain != "" && s.tip.Chain != s.joined && s.tip.Chain != s.foreign
	if unproven && (s.tip.Last < s.kept || (s.rival != "" && s.tip.Last < end.Number)) {
		return fmt.Errorf("%w: a new log has begun at an earlier position", storage.ErrLogGap)
	}
	err := s.join(ctx)
	if err != nil {
		return err
	}
	if s.next.Number == end.Number && !bytes.Equal(s.next.Note, end.Note) {
		s.foreign = s.tip.Chain
		return errForeign
	}
	s.rival = ""
	return nil
}

// confirm compares the sample, and the position at the end of the tip, with the store's log. It returns errForeign,
// or an error of the place or the store. What can no longer be read proves nothing.
func (s *Shipper) confirm(ctx context.Context, tip storage.Position) error {
	if s.sample.Chain == s.tip.Chain && s.tip.Chain != s.foreign && !s.cfg.Store.Info().Exclusive {
		differs, err := s.sampleDiffers(ctx, tip)
		if err != nil && !isGap(err) {
			return err
		}
		if differs {
			s.foreign = s.tip.Chain
		}
	}
	if s.tip.Chain == s.foreign {
		return errForeign
	}
	return nil
}

func (s *Shipper) sampleDiffers(ctx context.Context, tip storage.Position) (bool, error) {
	r := reader{place: s.place}
	if err := r.load(ctx, s.sample.Segment); err != nil {
		return false, err
	}
	after := max(s.sample.After, s.sample.previous.Last)
	shipped, own := r.sums(after, s.sample.Last), make(map[uint64]uint64)
	if err := r.load(ctx, s.sample.previous); err != nil {
		return false, err
	}
	// Both readings end with the first commit after the tip, if there is one.
	found := false
	want, errWant := s.cfg.Store.ReadLog(ctx, r.end, func(position uint64, batches []byte) bool {
		if position > after && position <= s.sample.Last {
			own[position] = xxhash.Sum64(batches)
		}
		found = position > tip.Number
		return !found
	})
	got, errGot := s.cfg.Store.ReadLog(ctx, tip, func(uint64, []byte) bool { return false })
	switch {
	case errWant != nil || want.Number < tip.Number:
		return false, errWant
	case !maps.Equal(shipped, own):
		return true, nil
	case errGot != nil:
		return false, errGot
	case got.Number != want.Number: // without such a commit, the log may have grown in between
		return found, nil
	default:
		return !bytes.Equal(got.Note, want.Note), nil
	}
}
