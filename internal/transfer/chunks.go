package transfer

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// uploadTries is the minimum number of times that a key is sent if its shard keeps losing the earlier pieces. One
// try can take minutes, and a rolling restart can move the shard several times.
const uploadTries = 5

// lostUploadError means that a shard may lack the earlier pieces of a key, so that all of them must be sent again.
// A shard forgets its uploads when it moves, raises its epoch or fails a commit.
type lostUploadError struct{ error }

func (e lostUploadError) Unwrap() error { return e.error }

func isLostUpload(err error) bool { return errors.As(err, new(lostUploadError)) }

// retries limits how often a key is sent. It gives up once both its patience and uploadTries are exhausted.
type retries struct {
	patience time.Duration // counted from the first failure

	failures int
	deadline time.Time
}

// pause waits for the next try after the failure err. It returns err if there is to be no further try.
func (r *retries) pause(ctx context.Context, err error) error {
	r.failures++
	if r.failures == 1 {
		r.deadline = time.Now().Add(r.patience)
	}
	if r.failures >= uploadTries && time.Now().After(r.deadline) {
		return err
	}
	if !wake.After(movingPause, ctx.Done()) {
		return errors.Join(err, ctx.Err())
	}
	return nil
}

// sendChunks sends the chunks of one record in order. It tries again for the same reasons as [Importer.Write],
// within the limits of [retries].
//
// After MOVING, it starts again at the first chunk. A node keeps the chunks of a state only in memory, so it may
// have lost them, and it discards them if their sizes do not add up. If the record follows other pieces of its key,
// sendChunks returns a [lostUploadError] instead.
func sendChunks(ctx context.Context, chunks []*quernv1.KeyRecord, patience time.Duration, send func(*quernv1.KeyRecord) error) error {
	again := retries{patience: patience}
	follows := chunks[len(chunks)-1].GetPart() > 0
	for next := 0; next < len(chunks); {
		err := send(chunks[next])
		switch {
		case err == nil:
			next++
			continue
		case errors.Is(err, failure.Moving) && follows:
			return lostUploadError{err}
		case errors.Is(err, failure.Moving):
			next = 0
		case !errors.Is(err, failure.Overloaded):
			return err
		}
		if err := again.pause(ctx, err); err != nil {
			return err
		}
	}
	return nil
}
