package transfer

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Compare validates the file, and returns the outcomes that its keys would have without Overwrite.
// A conflict is not an error: the caller decides whether to go on if [Counts.Kept] is not zero.
// An error that concerns one line is a [*keyfile.LineError].
func (i *Importer) Compare(ctx context.Context) (Counts, error) {
	if at := slices.IndexFunc(i.Filter.Kinds, i.skips); at >= 0 {
		return Counts{}, failure.New(failure.InvalidField, "%s never imports keys of the kind %s", i.StatesOnly.Name, i.Filter.Kinds[at])
	}
	if err := i.compareKeys(ctx); err != nil {
		return Counts{}, err
	}
	if i.order.broken && !i.Overwrite.Given {
		if err := i.checkRepeats(ctx); err != nil {
			return Counts{}, err
		}
	}
	if i.declared != i.read && !i.Truncated.Given {
		i.Warn(fmt.Sprintf("the file was exported with %d keys, but contains %d", i.declared, i.read))
	}
	i.unknown.report(i.Warn)
	i.unchecked.report(i.Warn)
	return i.found, i.compareEpoch(ctx)
}

// compareKeys asks the node to check whether each key could be imported. Nothing is written.
func (i *Importer) compareKeys(ctx context.Context) error {
	batch := new(importBatch)
	flush := func(next string) error {
		full := batch
		if batch = (&importBatch{kind: next}); len(full.keys) == 0 {
			return nil
		}
		return i.startAsync(func() error { return i.compareBatch(ctx, full) })
	}
	differs := false // whether a piece of the current key differs from the store
	result := ""     // the idempotency key of one of the current key's stored results
	piece := func(kind string, line int, record *quernv1.KeyRecord) error {
		result = cmp.Or(anyResult(record), result)
		if err := errors.Join(flush(kind), i.awaitAsync()); err != nil {
			return err
		}
		same, err := i.comparePiece(ctx, &importBatch{kind: kind, head: i.head}, line, record)
		differs = differs || !same
		return err
	}
	err := i.each(ctx, "compared", piece, func(kind string, line int, record *quernv1.KeyRecord) error {
		i.order.add(kind, record.GetKey())
		compared := comparedOf(record, cmp.Or(anyResult(record), result))
		result = ""
		if kind != batch.kind || batch.full() || batch.entriesDiffer || batch.bytes+sizeOf(compared) > batchBytes {
			if err := flush(kind); err != nil {
				return err
			}
		}
		batch.add(line, compared)
		batch.head = i.head
		batch.numbers = append(batch.numbers, i.number)
		batch.entriesDiffer = differs
		i.lastWhole, differs = i.number, false
		if err := checkRest(record); err != nil {
			return batch.lineError(uint32(len(batch.keys)-1), failure.InvalidField, err.Error())
		}
		if record.GetChanged() && record.Collections != nil && !i.Changed.Given {
			return batch.lineError(uint32(len(batch.keys)-1), failure.ConditionFailed,
				"the grain changed while it was exported, so its entries may not agree with each other or with its state (use "+i.Changed.Name+" to accept it)")
		}
		return i.checkWork(ctx, kind, line, record)
	})
	if err == nil {
		err = flush("")
	}
	return errors.Join(err, i.awaitAsync())
}

// comparePiece validates a piece of a key, and reports whether the store already has the piece's
// entries. b must be empty.
func (i *Importer) comparePiece(ctx context.Context, b *importBatch, line int, piece *quernv1.KeyRecord) (same bool, err error) {
	b.add(line, piece)
	if err := checkRest(piece); err != nil {
		return false, b.lineError(0, failure.InvalidField, err.Error())
	}
	if piece.Collections == nil {
		return true, nil
	}
	a, err := i.askToCompare(ctx, b)
	if errors.Is(err, errNoUpload) {
		i.unchecked.add(b, 0, "an entry is too large for this node to validate before it is written")
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return slices.Contains(a.GetOutcomes(), quernv1.KeyOutcome_KEY_OUTCOME_SAME), i.checkUnknown(b, a)
}

// anyResult returns the idempotency key of one of a record's stored results, or "" if it has none.
func anyResult(record *quernv1.KeyRecord) string {
	if len(record.GetAnswers()) == 0 {
		return ""
	}
	return record.GetAnswers()[0].GetIdempotencyKey()
}

// comparedOf returns the fields of a record that the node needs for its checks. These are the
// state, the collections, and the keys of the record's guards and message recipients. The importing
// user needs rights for those keys too, and the right to operate for some messages and for a stored
// result with a user. The methods of the messages, and one such result, are therefore included.
// So is the idempotency key "result", by which the node recognizes a key that has no state.
func comparedOf(record *quernv1.KeyRecord, result string) *quernv1.KeyRecord {
	if result == "" && record.Answers == nil && record.Messages == nil {
		return record
	}
	compared := &quernv1.KeyRecord{Key: record.GetKey(), State: record.GetState(), Guards: record.GetGuards(), Collections: record.GetCollections()}
	if at := slices.IndexFunc(record.GetAnswers(), func(a *quernv1.KeptAnswer) bool { return a.GetRecord().GetUser() != "" }); at >= 0 {
		compared.Answers = record.GetAnswers()[at : at+1]
	} else if result != "" && kind.IsStateless(record) {
		compared.Answers = []*quernv1.KeptAnswer{{IdempotencyKey: result}}
	}
	seen, size := make(map[[3]string]bool), 0
	for _, m := range record.GetMessages() {
		if to := [3]string{m.GetKind(), m.GetKey(), m.GetMethod()}; !seen[to] {
			size += len(m.GetKind()) + len(m.GetKey()) + len(m.GetMethod()) + 16
			if size > batchBytes/2 {
				break // the node checks the remaining recipients when they are imported
			}
			seen[to] = true
			compared.Messages = append(compared.Messages, &storev1.MessageRecord{Kind: m.GetKind(), Key: m.GetKey(), Method: m.GetMethod()})
		}
	}
	return compared
}

// maxIdempotencyKey is the maximum length of an idempotency key in bytes.
const maxIdempotencyKey = 128

// checkRest validates the fields of a record that the node does not check for Compare.
func checkRest(record *quernv1.KeyRecord) error {
	for _, a := range record.GetAnswers() {
		if id := a.GetIdempotencyKey(); id == "" || len(id) > maxIdempotencyKey {
			return fmt.Errorf("invalid idempotency key in the field answers: %d bytes, want 1 to %d", len(id), maxIdempotencyKey)
		}
	}
	for _, g := range record.GetGuards() {
		if g.GetLock() == "" || g.GetToken() == 0 || g.GetUsedAtMs() < 0 {
			return fmt.Errorf("invalid guard with the lock %.512q and the token %d: a guard needs both, and its time must not be negative", g.GetLock(), g.GetToken())
		}
	}
	if sizeOf(record)-len(record.GetState()) < batchBytes {
		return nil
	}
	for _, chunk := range chunksOf(record) {
		if size := proto.Size(chunk); size > chunkBytes {
			return fmt.Errorf("a stored result, a message or the list of guards is too large: %d bytes, limit %d", size, chunkBytes)
		}
	}
	return nil
}

// compareEpoch asks the node to check the file's highest epoch, which may be on the last line.
// compareEpoch also decides whether the store's epochs must be raised. The epochs can stay
// unchanged only if the file was exported from this same store. An export from another store
// requires higher epochs even if the import changes no key, because the other store may have
// issued fencing tokens for locks that are now free.
func (i *Importer) compareEpoch(ctx context.Context) error {
	if i.StatesOnly.Given {
		i.keepEpochs = true
		return nil
	}
	q := &quernv1.TransferServiceCompareRequest{Kind: handles.KindLock, Epoch: i.head.Epoch, AllowFutureEpoch: i.FutureEpoch}
	a, err := i.CompareKeys(ctx, q)
	if err != nil {
		return err
	}
	// A restored copy of the store has the same ID, but a higher epoch.
	own := i.head.Store != "" && i.head.Store == hex.EncodeToString(a.GetStoreId()) && i.head.Epoch <= a.GetEpoch()
	i.keepEpochs = own && i.found.Added+i.found.Kept == 0
	return nil
}

// askToCompare sends a batch to the node, and returns the first failure of a key as an error.
func (i *Importer) askToCompare(ctx context.Context, b *importBatch) (*quernv1.TransferServiceCompareResponse, error) {
	q := &quernv1.TransferServiceCompareRequest{Kind: b.kind, Keys: b.keys, StatesOnly: i.StatesOnly.Given}
	if !i.StatesOnly.Given {
		q.Epoch, q.AtMs = b.head.Epoch, max(b.head.Time.UnixMilli(), 0)
		q.AllowFutureEpoch = i.FutureEpoch
	}
	compare := i.CompareKeys
	if b.bytes > chunkBytes || kind.HasUploadedValue(b.keys[0]) { // such a key is the only one in its batch
		compare = i.compareInChunks
	}
	a, err := compare(ctx, q)
	if err != nil {
		return nil, err
	}
	return a, b.failures(a.GetFailures())
}

func (i *Importer) compareBatch(ctx context.Context, b *importBatch) error {
	a, err := i.askToCompare(ctx, b)
	if errors.Is(err, errNoUpload) {
		i.found.Added++ // a guess; Write finds out whether the key existed
		i.unchecked.add(b, 0, err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	for at, outcome := range a.GetOutcomes() {
		switch {
		case outcome == quernv1.KeyOutcome_KEY_OUTCOME_ADDED && kind.IsStateless(b.keys[at]):
			i.stateless++
		case outcome != quernv1.KeyOutcome_KEY_OUTCOME_SAME || b.keys[at].Collections == nil:
		case b.entriesDiffer:
			a.Outcomes[at] = quernv1.KeyOutcome_KEY_OUTCOME_KEPT
		default:
			i.present = append(append(i.present, make([]bool, b.numbers[at]-len(i.present))...), true)
		}
	}
	i.found.add(b, a.GetOutcomes())
	return i.checkUnknown(b, a)
}

// checkUnknown rejects an unknown field that looks misspelled, and notes a warning for the others.
func (i *Importer) checkUnknown(b *importBatch, a *quernv1.TransferServiceCompareResponse) error {
	for _, f := range a.GetUnknownFields() {
		if f.GetSuspect() && !i.UnknownFields.Given {
			return b.lineError(f.GetIndex(), failure.InvalidField, f.GetMessage()+" (use "+i.UnknownFields.Name+" to accept it)")
		}
		i.unknown.add(b, f.GetIndex(), f.GetMessage())
	}
	return nil
}

var errNoUpload = errors.New("the state is too large for this node to validate before it is written")

// compareInChunks is like CompareKeys for a single key whose state does not fit in one request.
// compareInChunks returns errNoUpload if the node did not receive all chunks, as after its restart.
func (i *Importer) compareInChunks(ctx context.Context, q *quernv1.TransferServiceCompareRequest) (a *quernv1.TransferServiceCompareResponse, err error) {
	whole := q.GetKeys()[0]
	if len(whole.GetState()) == 0 {
		return i.CompareKeys(ctx, q)
	}
	q.UploadId = rand.Text()
	for state := range slices.Chunk(whole.GetState(), batchBytes) {
		end := q.GetUploadOffset() + uint32(len(state))
		q.Keys = []*quernv1.KeyRecord{{
			Key: whole.GetKey(), State: state, Guards: whole.GetGuards(), Messages: whole.GetMessages(), More: int(end) < len(whole.GetState()),
			Collections: whole.GetCollections(),
		}}
		if a, err = i.CompareKeys(ctx, q); err != nil {
			return nil, err
		}
		if a.GetUploaded() != end {
			return nil, errNoUpload
		}
		q.UploadOffset = end
	}
	return a, nil
}

// warning is a message that may apply to many keys. The warning is reported only once, for the
// first such key.
type warning struct {
	first string
	keys  int
	last  kindAndKey // a key in several pieces counts once
}

func (w *warning) add(b *importBatch, index uint32, message string) {
	name := kindAndKey{b.kind, b.keys[index].GetKey()}
	if name == w.last {
		return
	}
	w.last = name
	w.keys++
	if w.keys == 1 {
		w.first = fmt.Sprintf("line %d: %s %q: %s", b.lines[index], b.kind, b.keys[index].GetKey(), message)
	}
}

func (w *warning) report(warn func(string)) {
	switch {
	case w.keys == 1:
		warn(w.first)
	case w.keys > 1:
		warn(fmt.Sprintf("%s (%d such keys in all)", w.first, w.keys))
	}
}
