package postgres

import (
	"cmp"
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/storage"
)

// A snapshot takes one round trip to begin, and one to end. A brief snapshot adds those statements to the batches of its
// first and its final read instead; see storage.Brief. It handles only the usual case. In any other, Isolate repeats all reads
// in an ordinary snapshot.

// brief is the progress of a brief snapshot. readTransaction.mu guards it.
type brief struct {
	begun, ended bool
	// mustRepeat is set if the first batch has failed, if a shard cannot be read, or if a read has followed the final one.
	mustRepeat bool
	// lost is the error of the first batch. The connection may have been broken before, so that another one would work.
	lost error
	// result is the error for Isolate to return.
	result error
}

// readBriefly calls read with a brief snapshot, whose transaction may still be open afterwards.
func (s *Store) readBriefly(ctx context.Context, conn *pgx.Conn, read func(context.Context) error) *brief {
	b := new(brief)
	b.result = read(storage.WithSnapshot(ctx, &readTransaction{store: s, conn: conn, brief: b}))
	if !b.mustRepeat && storage.WantsSettled(ctx) {
		b.result = cmp.Or(s.settle(ctx, timelineOf(conn)), b.result)
	}
	return b
}

var errMustRepeat = errors.New("the reads must be repeated")

// sendBrief sends a batch of a brief snapshot. t.mu must be held.
func (t *readTransaction) sendBrief(ctx context.Context, reads *pgx.Batch) error {
	b := t.brief
	b.mustRepeat = b.mustRepeat || b.ended
	if b.mustRepeat {
		return errMustRepeat
	}
	var all pgx.Batch
	var epochs []byte
	first := !b.begun
	if first {
		t.store.queueBegin(&all)
		t.store.queueEpochs(&all, &epochs)
	}
	all.QueuedQueries = append(all.QueuedQueries, reads.QueuedQueries...)
	b.begun = true
	b.ended = storage.IsFinal(ctx)
	if b.ended {
		all.Queue(`rollback`)
	}
	err := sendWithGrace(ctx, t.conn, &all)
	switch {
	case !first:
	case err != nil:
		b.lost = err
		b.mustRepeat = true
	case t.store.judgeAll(epochs, timelineOf(t.conn)) != nil:
		b.mustRepeat = true
		return errMustRepeat
	}
	return err
}
