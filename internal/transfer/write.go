package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/transfer/keyfile"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Write writes the keys, after Compare has succeeded. The counts are valid even if there is an error.
func (i *Importer) Write(ctx context.Context) (Counts, error) {
	if err := i.pause(ctx); err != nil {
		return Counts{}, err
	}
	if err := i.raiseEpochs(ctx); err != nil {
		return Counts{}, err
	}
	err := i.writeKeys(ctx)
	// A turn compares only states, so it finds a new key that has none unchanged.
	added := min(i.stateless, i.written.Same)
	i.written.Added += added
	i.written.Same -= added
	return i.written, err
}

// writeKeys writes all keys. If a shard loses the pieces of a key, it reads the file again, and continues with that
// key. The keys before it have been written, because a piece waits for them.
func (i *Importer) writeKeys(ctx context.Context) error {
	var again retries
	first := 0
	for {
		err := i.writeFrom(ctx, first)
		if !isLostUpload(err) {
			return err
		}
		if i.number != first {
			first = i.number
			again = retries{patience: movingTries * movingPause}
			i.warnLost(err)
		}
		if err := again.pause(ctx, err); err != nil {
			return err
		}
	}
}

// warnLost reports that a key is sent again.
func (i *Importer) warnLost(err error) {
	message := "sending a key again, because its shard has moved or another import has interrupted it"
	if at, ok := errors.AsType[*keyfile.LineError](err); ok {
		message = fmt.Sprintf("line %d: %s", at.Line, message)
	}
	i.Warn(message)
}

// writeFrom writes the keys from the given position in the file on, in batches that are grouped by shard.
func (i *Importer) writeFrom(ctx context.Context, first int) error {
	shards := i.Shards()
	batches := make([]*importBatch, shards) // the newest batch of each shard
	var all []*importBatch
	var keys, bytes int
	var kind string
	flush := func() error {
		full := all
		all, keys, bytes = nil, 0, 0
		clear(batches)
		return i.startAsync(func() error { return i.writeBatches(ctx, full) })
	}
	piece := func(of string, line int, record *quernv1.KeyRecord) error {
		if i.number < first || i.number > i.lastWhole || (i.isPresent() && record.Collections != nil) {
			return nil
		}
		if err := flush(); err != nil {
			return err
		}
		return i.writeChunks(ctx, of, line, record, false)
	}
	err := i.each(ctx, "imported", piece, func(of string, line int, record *quernv1.KeyRecord) error {
		if i.number < first {
			return nil
		}
		if i.isPresent() { // only its results, guards and messages are merged
			record = &quernv1.KeyRecord{Key: record.GetKey(), More: true, Answers: record.GetAnswers(), Guards: record.GetGuards(), Messages: record.GetMessages()}
		}
		if of != kind || keys >= maxKeysInFlight || bytes >= maxBytesInFlight {
			if err := flush(); err != nil {
				return err
			}
			kind = of
		}
		size, shard := sizeOf(record), keyspace.Shard(record.GetKey(), shards)
		large := size >= batchBytes || record.GetUploadId() != ""
		// Batches are written concurrently. If the file may contain a key twice, the earlier
		// batches must be written first, so that the last line for the key wins.
		if i.order.broken && (large || (batches[shard] != nil && batches[shard].full())) {
			if err := flush(); err != nil {
				return err
			}
		}
		if large {
			return i.writeChunks(ctx, of, line, record, true)
		}
		b := batches[shard]
		if b == nil || b.full() {
			b = &importBatch{kind: of, head: i.head}
			batches[shard], all = b, append(all, b)
		}
		b.add(line, record)
		keys++
		bytes += size
		return nil
	})
	if err == nil {
		err = flush()
	}
	return errors.Join(err, i.awaitAsync())
}

// isPresent reports whether Compare found the current key in the store, with the same
// collections. The result is false if another line of the file may overwrite the key.
func (i *Importer) isPresent() bool {
	return i.number < len(i.present) && i.present[i.number] && (!i.order.broken || !i.Overwrite.Given)
}

// operation returns the operation that imports a batch. The key argument selects the shard.
func (i *Importer) operation(b *importBatch, key string) *handles.Operation {
	q := &quernv1.TransferServiceImportRequest{Key: key, Kind: b.kind, Keys: b.keys, Overwrite: i.Overwrite.Given}
	q.StatesOnly = i.StatesOnly.Given
	if b.head.Epoch > 0 && !i.keepEpochs {
		q.Epoch, q.AtMs = b.head.Epoch, max(b.head.Time.UnixMilli(), 0)
		q.AllowFutureEpoch = i.FutureEpoch
	}
	return &handles.Operation{Method: invoke.ImportKeys, Key: key, Request: q, Reply: new(quernv1.TransferServiceImportResponse)}
}

// A key that fails with MOVING, or with OVERLOADED as while its grain is in use, is written again for up to
// movingTries times movingPause.
const (
	movingTries = 200
	movingPause = 50 * time.Millisecond
)

// writeBatches writes batches concurrently.
func (i *Importer) writeBatches(ctx context.Context, all []*importBatch) error {
	for try := 1; ; try++ {
		again, err := i.writeOnce(ctx, all, try < movingTries)
		if err != nil || len(again) == 0 {
			return err
		}
		all = again
		if !wake.After(movingPause, ctx.Done()) {
			return ctx.Err()
		}
	}
}

// writeOnce sends each batch once. If mayRepeat is set, it returns the keys that should be sent again.
func (i *Importer) writeOnce(ctx context.Context, all []*importBatch, mayRepeat bool) (again []*importBatch, failed error) {
	ops := make([]*handles.Operation, len(all))
	for n, b := range all {
		ops[n] = i.operation(b, b.keys[0].GetKey())
	}
	invoke.All(ctx, i, ops)
	for n, b := range all {
		a, _ := ops[n].Reply.(*quernv1.TransferServiceImportResponse)
		if ops[n].Err != nil {
			failed = cmp.Or(failed, ops[n].Err)
			continue
		}
		i.written.add(b, a.GetOutcomes())
		err := b.failures(a.GetFailures())
		switch {
		case mayRepeat && errors.Is(err, failure.Moving):
			again = append(again, b.subset(a.GetFailures()))
		case mayRepeat && errors.Is(err, failure.Overloaded):
			again = append(again, b.subset(a.GetFailures()).byKey()...)
		default:
			failed = cmp.Or(failed, err)
		}
	}
	return again, failed
}

// subset returns a batch of the keys that have failed.
func (b *importBatch) subset(failures []*quernv1.AddManyFailure) *importBatch {
	rest := &importBatch{kind: b.kind, head: b.head}
	for _, f := range failures {
		rest.add(b.lines[f.GetIndex()], b.keys[f.GetIndex()])
	}
	return rest
}

// byKey gives each key a batch of its own, which can wait for its grain. The lines of a repeated key stay
// together, so that the last one wins.
func (b *importBatch) byKey() (all []*importBatch) {
	batches := make(map[string]*importBatch)
	for n, record := range b.keys {
		own := batches[record.GetKey()]
		if own == nil {
			own = &importBatch{kind: b.kind, head: b.head}
			batches[record.GetKey()] = own
			all = append(all, own)
		}
		own.add(b.lines[n], record)
	}
	return all
}

// writeChunks writes a record that may be too large for one request. The record's state is sent
// last. If count is set, the outcome of the last chunk is counted as the outcome of a key.
func (i *Importer) writeChunks(ctx context.Context, kind string, line int, record *quernv1.KeyRecord, count bool) error {
	if err := i.awaitAsync(); err != nil {
		return err
	}
	chunks := chunksOf(record)
	return sendChunks(ctx, chunks, movingTries*movingPause, func(chunk *quernv1.KeyRecord) error {
		b := &importBatch{kind: kind, head: i.head, keys: []*quernv1.KeyRecord{chunk}, lines: []int{line}}
		before := i.written
		_, err := i.writeOnce(ctx, []*importBatch{b}, false)
		if !count || chunk != chunks[len(chunks)-1] {
			i.written = before
		}
		return err
	})
}

// pause pauses message delivery if the file contains a user-defined kind. A caller without the
// right to pause can still import if delivery is already paused.
func (i *Importer) pause(ctx context.Context) error {
	own := []string{handles.KindCounter, handles.KindMap, handles.KindLock, handles.KindTransaction}
	if i.StatesOnly.Given || !slices.ContainsFunc(i.order.kinds, func(kind string) bool { return !slices.Contains(own, kind) }) {
		return nil
	}
	switch err := i.PauseGrains(ctx); {
	case errors.Is(err, failure.Denied):
		return nil
	case err != nil:
		return err
	}
	i.Paused()
	return nil
}

// raiseEpochs raises the epochs of all shards above the file's epoch. Even shards that receive no
// key need a higher epoch, because the exporting store may have issued fencing tokens for locks
// that are now free. To address each shard, raiseEpochs makes up a key by appending a number to
// the file's first key. A caller whose rights cover only a key prefix is then still allowed to
// send the request.
func (i *Importer) raiseEpochs(ctx context.Context) error {
	if i.head.Epoch == 0 || i.keepEpochs {
		return nil
	}
	like := &importBatch{kind: handles.KindLock, head: i.head}
	if i.order.kinds != nil {
		like.kind = i.order.kinds[0]
	}
	prefix, _, _ := strings.Cut(i.order.first, "{") // cut off any tag, because a tag would put all these keys in one shard
	prefix = strings.ToValidUTF8(prefix[:min(len(prefix), keyspace.MaxKeyBytes-10)], "")
	shards := i.Shards()
	ops, found := make([]*handles.Operation, shards), uint32(0)
	for n := 0; found < shards; n++ {
		key := prefix + strconv.Itoa(n)
		if at := &ops[keyspace.Shard(key, shards)]; *at == nil {
			*at = i.operation(like, key)
			found++
		}
	}
	invoke.All(ctx, i, ops)
	denied := 0
	for _, op := range ops {
		switch {
		case errors.Is(op.Err, failure.Denied):
			denied++
		case op.Err != nil:
			return op.Err
		}
	}
	if denied > 0 {
		i.Warn(fmt.Sprintf("you lack the right to raise the epochs of %d of %d shards, so keys that are not in the file may get lower fencing tokens "+
			"and versions than they had in the exporting cluster; import the file again with the right 'write %s %s*'", denied, shards, like.kind, prefix))
	}
	return nil
}
