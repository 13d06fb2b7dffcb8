package transfer

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// sendChunks sends the chunks of one record in order. It tries again for the same reasons as [Importer.Write],
// until patience has elapsed since the first failure.
//
// After MOVING, it starts again at the first chunk. A node keeps the chunks of a state only in memory, so it may
// have lost them, and it discards them if their sizes do not add up.
func sendChunks(ctx context.Context, chunks []*quernv1.KeyRecord, patience time.Duration, send func(*quernv1.KeyRecord) error) error {
	var deadline time.Time
	for next := 0; next < len(chunks); {
		err := send(chunks[next])
		switch {
		case err == nil:
			next++
			continue
		case errors.Is(err, failure.Moving):
			next = 0
		case !errors.Is(err, failure.Overloaded):
			return err
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(patience)
		}
		if time.Now().After(deadline) {
			return err
		}
		if !wake.After(movingPause, ctx.Done()) {
			return errors.Join(err, ctx.Err())
		}
	}
	return nil
}
