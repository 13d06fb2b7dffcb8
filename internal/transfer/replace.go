package transfer

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Replacement imports the state and the collections of one grain while the grain is in use.
type Replacement struct {
	Target handles.Invoker
	Kind   string
	// Version is the result of a comparison. The grain is replaced only if it still has that version.
	Version []byte
	// Timeout limits each request, and the retries of each record. A request waits while the grain is held or runs a slow handler.
	Timeout time.Duration
}

// Write imports a grain, whose parts export passes to yield as an export has them. It fails with
// CONDITION_FAILED if the grain has another version. The grain is replaced in one turn, or not at all.
// If the shard loses some parts, Write calls export again.
func (r Replacement) Write(ctx context.Context, export func(yield func(*quernv1.KeyRecord) error) error) error {
	again := retries{patience: r.Timeout}
	for {
		err := r.writeOnce(ctx, export)
		if !isLostUpload(err) {
			return err
		}
		if err := again.pause(ctx, err); err != nil {
			return err
		}
	}
}

// writeOnce sends all parts of the grain as one upload.
func (r Replacement) writeOnce(ctx context.Context, export func(yield func(*quernv1.KeyRecord) error) error) error {
	send := func(_ string, _ int, record *quernv1.KeyRecord) error { return r.writeRecord(ctx, record) }
	parts := splitter{piece: send, key: send}
	return export(func(part *quernv1.KeyRecord) error {
		if err := keepState(r.Kind, part); err != nil {
			return err
		}
		return parts.add(r.Kind, 0, part)
	})
}

// writeRecord imports one record, in chunks if it is large.
func (r Replacement) writeRecord(ctx context.Context, record *quernv1.KeyRecord) error {
	chunks := []*quernv1.KeyRecord{record}
	if sizeOf(record) >= batchBytes {
		chunks = chunksOf(record)
	}
	return sendChunks(ctx, chunks, r.Timeout, func(chunk *quernv1.KeyRecord) error { return r.send(ctx, chunk) })
}

// send imports one chunk.
func (r Replacement) send(ctx context.Context, chunk *quernv1.KeyRecord) error {
	if !chunk.GetMore() {
		chunk.ExpectedVersion = r.Version
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	q := &quernv1.TransferServiceImportRequest{
		Key: chunk.GetKey(), Kind: r.Kind, Keys: []*quernv1.KeyRecord{chunk}, Overwrite: true, StatesOnly: true,
	}
	reply := new(quernv1.TransferServiceImportResponse)
	err := r.Target.Invoke(ctx, &handles.Operation{Method: invoke.ImportKeys, Key: q.GetKey(), Request: q, Reply: reply})
	if chunk.GetMore() && errors.Is(err, failure.OutcomeUnknown) { // only the last chunk can change the grain
		return lostUploadError{err}
	}
	if err != nil {
		return err
	}
	if failures := reply.GetFailures(); len(failures) > 0 {
		reason, _ := failure.ParseReason(failures[0].GetReason())
		return failure.New(reason, "%s", failures[0].GetMessage())
	}
	if len(reply.GetOutcomes()) == 1 && reply.GetOutcomes()[0] == quernv1.KeyOutcome_KEY_OUTCOME_EXPIRED {
		return failure.New(failure.ConditionFailed, "the value has expired; nothing was done")
	}
	return nil
}
