package inspect

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Outcome reports the status of the call with an idempotency key. Like a list, it reads the store, and
// sees every result that has been acknowledged.
func (ins *Inspector) Outcome(ctx context.Context, of, key, id string) (*quernv1.CallOutcome, error) {
	if err := cmp.Or(keyspace.Check(key), record.CheckIdempotencyKey(id)); err != nil {
		return nil, err
	}
	k, err := ins.kinds.Find(of)
	if err != nil {
		return nil, err
	}
	reads, err := ins.prepareToShow(ctx, of, key)
	if err != nil {
		return nil, err
	}
	var stored [2][]byte // the result, and the first page of the intent log
	prefix := record.AppendDedupPrefix(nil, k.Name(), key)
	runs := kind.Identity{Of: id, Grain: true}.IDInAnyStore(k.Name(), key)
	at := [][]byte{slices.Concat(prefix, []byte(id)), slices.Concat(prefix, []byte(record.IntentPageID(runs, 0)))}
	err = ins.scanner.Records.Read(reads, keyspace.Shard(key, ins.shards), at, func(i int, value []byte) {
		stored[i] = bytes.Clone(value)
	})
	if err != nil {
		return nil, scanError(ctx, err)
	}
	expiredUntil := ins.scanner.Time().Add(-ins.retention).UnixMilli()
	out, err := describeOutcome(stored[0], expiredUntil, ins.retention.Milliseconds())
	if log, _ := record.DecodeResult(stored[1]); out.GetStatus() == string(handles.CallNone) && log.At > expiredUntil {
		out.Status = string(handles.CallStarted)
	}
	return out, err
}

// describeOutcome describes the record of an idempotency key, which is empty if there is none.
func describeOutcome(stored []byte, expiredUntil, retention int64) (*quernv1.CallOutcome, error) {
	result, err := record.DecodeResult(stored)
	if err != nil {
		return nil, failure.Wrap(err, failure.Internal, "cannot decode the stored result")
	}
	out := &quernv1.CallOutcome{AtMs: result.At, RetentionMs: retention}
	switch {
	case record.DecodeBinding(stored).At > expiredUntil:
		out.Status, out.AtMs = string(handles.CallStarted), 0
	case result.At <= expiredUntil && result.KeptFor == "":
		out.Status, out.AtMs = string(handles.CallNone), 0
	case result.Refusal == nil:
		out.Status = string(handles.CallApplied)
	case result.Refusal.Reason == failure.Purged:
		out.Status = string(handles.CallErased)
	default:
		out.Status, out.Refusal = string(handles.CallRefused), cmp.Or(string(result.Refusal.Refusal()), result.Refusal.Reason.String())
	}
	return out, nil
}
