package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/keyfile"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// imported counts the keys of an import by outcome.
type imported struct {
	Added    int `json:"added"`
	Replaced int `json:"replaced"`
	Same     int `json:"same"`
	Kept     int `json:"kept"`
	// InUse counts the locks that have holders or waiters.
	InUse   int `json:"in_use"`
	Expired int `json:"expired"`
}

func (n *imported) String() string {
	parts := []string{fmt.Sprintf("%d added", n.Added)}
	inUse := "locks in use and left unchanged"
	if n.InUse == 1 {
		inUse = "lock in use and left unchanged"
	}
	for _, more := range []struct {
		n    int
		what string
	}{
		{n.Replaced, "replaced"}, {n.Same, "unchanged"}, {n.Kept, "with different contents"}, {n.InUse, inUse}, {n.Expired, "expired"},
	} {
		if more.n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", more.n, more.what))
		}
	}
	return strings.Join(parts, ", ")
}

func (n *imported) total() int { return n.Added + n.Replaced + n.Same + n.Kept + n.InUse + n.Expired }

func (n *imported) count(kind string, o quernv1.KeyOutcome) {
	switch o {
	case quernv1.KeyOutcome_KEY_OUTCOME_ADDED:
		n.Added++
	case quernv1.KeyOutcome_KEY_OUTCOME_REPLACED:
		n.Replaced++
	case quernv1.KeyOutcome_KEY_OUTCOME_SAME:
		n.Same++
	case quernv1.KeyOutcome_KEY_OUTCOME_EXPIRED:
		n.Expired++
	case quernv1.KeyOutcome_KEY_OUTCOME_KEPT:
		if kind == handles.KindLock {
			n.InUse++
		} else {
			n.Kept++
		}
	case quernv1.KeyOutcome_KEY_OUTCOME_UNSPECIFIED: // the import of this key failed
	}
}

// importer holds the state of a running import.
type importer struct {
	declared, read int // the number of keys that the file says it has, and the number that were read
	*importCommand
	connection

	app            *app
	in             *os.File
	shown          *progress
	pending        chan error // receives the result of the running batch; nil if there is none
	head           keyfile.Header
	keepEpochs     bool // the file is this store's own export and changes no state
	order          keyOrder
	found, written imported
	differ         []string // examples of keys that exist with different contents
	// The field "unknown" is the warning about states and entries that have a member that their
	// kind lacks. The field "unchecked" is the warning about those that the node could not compare.
	unknown, unchecked warning
	// number is the position in the file of the key that is being read, starting at 1. lastWhole is
	// the number of the last key whose lines the first pass found complete.
	number, lastWhole int
	// This field is indexed by key number, and marks the grains whose collections the store already
	// has. A turn cannot compare collections, so the second pass relies on the comparison in the
	// first pass.
	present []bool
	// hasLarge is set once a key has had collections or several lines. One such key may take most
	// of the time, so progress is then shown in bytes instead of keys.
	hasLarge bool
}

const (
	// batchKeys and batchBytes limit the size of a request.
	batchKeys  = 10_000
	batchBytes = 512 << 10
	// partBytes is the size limit for one part of a record. The limit leaves room in a request for
	// the request's other fields.
	partBytes = 1<<20 - 1<<10
	// maxKeysInFlight and maxBytesInFlight limit the total size of concurrent requests.
	maxKeysInFlight  = 32 << 10
	maxBytesInFlight = 8 << 20
)

// importBatch holds keys of one kind, with their line numbers.
type importBatch struct {
	head  keyfile.Header // the header as read so far
	kind  string
	keys  []*quernv1.KeyRecord
	lines []int
	bytes int
	// In the first pass, numbers holds the keys' positions in the file, and entriesDiffer is set if
	// the batch's only key had pieces that differ from the store.
	numbers       []int
	entriesDiffer bool
}

func (b *importBatch) add(line int, record *quernv1.KeyRecord) {
	b.keys, b.lines = append(b.keys, record), append(b.lines, line)
	b.bytes += len(record.GetKey()) + sizeOf(record) + 16
}

// sizeOf estimates the number of bytes that a record takes in a request.
func sizeOf(record *quernv1.KeyRecord) int {
	if record.Answers == nil && record.Guards == nil && record.Messages == nil && record.Collections == nil {
		return len(record.GetState())
	}
	return proto.Size(record)
}

func (b *importBatch) full() bool { return len(b.keys) == batchKeys || b.bytes >= batchBytes }

// failures returns the first failure of a batch as an error that includes the line number, or nil.
func (b *importBatch) failures(all []*quernv1.AddManyFailure) error {
	if len(all) == 0 {
		return nil
	}
	reason, _ := failure.ParseReason(all[0].GetReason())
	return b.lineError(all[0].GetIndex(), reason, all[0].GetMessage())
}

// lineError returns an error for the key at the given index. The error includes the key's line
// number.
func (b *importBatch) lineError(index uint32, reason failure.Reason, message string) error {
	return &keyfile.LineError{Line: b.lines[index], Err: failure.New(reason, "%s %.512q: %s", b.kind, b.keys[index].GetKey(), message)}
}

// This method reads the file from the start and calls the function "take" for every key that
// matches the filters. If a key is split, the function "piece" is called first, for the key's
// entries and stored results; see splitter.
func (i *importer) each(ctx context.Context, what string, piece, take visit) error {
	lines := splitter{piece: piece, key: take}
	i.head = keyfile.Header{}
	if _, err := i.in.Seek(0, io.SeekStart); err != nil {
		return err
	}
	info, err := i.in.Stat()
	if err != nil {
		return err
	}
	file, err := keyfile.NewReader(i.in)
	if err != nil {
		return err
	}
	var room []quernv1.KeyRecord
	together := 256 // the number of records that are allocated at once
	for {
		if len(room) == 0 {
			room = make([]quernv1.KeyRecord, together)
		}
		record := &room[0]
		kind, line, err := file.Read(record)
		switch {
		case errors.Is(err, io.EOF), i.Cut && errors.Is(err, keyfile.ErrCut):
			i.head = file.Header
			i.declared, i.read = file.Told, file.Keys
			return nil
		case errors.Is(err, keyfile.ErrCut):
			return fmt.Errorf("%w; use --cut to import it up to that point", err)
		case err != nil:
			return err
		}
		large := keyfile.NeedsVersion2(record)
		if i.hasLarge = i.hasLarge || large; large || file.Keys%batchKeys == 0 {
			i.showProgress(what, file.Keys, info.Size())
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
		if !i.includes(kind, record.GetKey()) {
			record.Reset()
			continue
		}
		room, i.head, i.number = room[1:], file.Header, file.Keys
		if large { // such records are large, and would keep each other in memory
			room, together = nil, 1
		}
		if err := lines.add(kind, line, record); err != nil {
			return err
		}
	}
}

// showProgress shows how much of the file has been read. The argument size is the file's size.
func (i *importer) showProgress(what string, keys int, size int64) {
	at, _ := i.in.Seek(0, io.SeekCurrent)
	if i.hasLarge {
		i.shown.amount(what, at, size, "B")
		return
	}
	i.shown.amount(what, int64(keys), int64(float64(keys)*float64(size)/float64(max(at, 1))), "keys")
}

// startAsync waits for the previous background call to finish. If that call succeeded, startAsync
// runs the given function in the background.
func (i *importer) startAsync(do func() error) error {
	if err := i.awaitAsync(); err != nil {
		return err
	}
	i.pending = make(chan error, 1)
	go func(end chan<- error) { end <- do() }(i.pending)
	return nil
}

func (i *importer) awaitAsync() (err error) {
	if i.pending != nil {
		err = <-i.pending
		i.pending = nil
	}
	return err
}

// note counts the outcomes of a batch.
func (i *importer) note(n *imported, b *importBatch, outcomes []quernv1.KeyOutcome) {
	for at, o := range outcomes {
		n.count(b.kind, o)
		if o == quernv1.KeyOutcome_KEY_OUTCOME_KEPT && b.kind != handles.KindLock && len(i.differ) < 3 {
			i.differ = append(i.differ, b.kind+" "+strconv.Quote(b.keys[at].GetKey()))
		}
	}
}

// write writes the keys in batches, grouped by shard.
func (i *importer) write(ctx context.Context) error {
	i.app.writes, i.differ = true, nil
	if err := i.pause(ctx); err != nil {
		return err
	}
	if err := i.raiseEpochs(ctx); err != nil {
		return err
	}
	shards := i.Shards()
	batches, keys, bytes, kind := make([]*importBatch, shards), 0, 0, ""
	var all []*importBatch
	flush := func() error {
		full := all
		all, keys, bytes = nil, 0, 0
		clear(batches)
		return i.startAsync(func() error { return i.writeBatches(ctx, full) })
	}
	piece := func(of string, line int, record *quernv1.KeyRecord) error {
		if i.number > i.lastWhole || i.isPresent() && record.Collections != nil {
			return nil
		}
		if err := flush(); err != nil {
			return err
		}
		return i.writeParts(ctx, of, line, record, false)
	}
	err := i.each(ctx, "imported", piece, func(of string, line int, record *quernv1.KeyRecord) error {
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
		if i.order.broken && (large || batches[shard] != nil && batches[shard].full()) {
			if err := flush(); err != nil {
				return err
			}
		}
		if large {
			return i.writeParts(ctx, of, line, record, true)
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

// isPresent reports whether the first pass found the current key in the store, with the same
// collections. The result is false if another line of the file may overwrite the key.
func (i *importer) isPresent() bool {
	return i.number < len(i.present) && i.present[i.number] && (!i.order.broken || !i.Overwrite)
}

// operation returns the operation that imports a batch. The key argument selects the shard.
func (i *importer) operation(b *importBatch, key string) *handles.Operation {
	q := &quernv1.TransferServiceImportRequest{Key: key, Kind: b.kind, Keys: b.keys, Overwrite: i.Overwrite}
	if b.head.Epoch > 0 && !i.keepEpochs {
		q.Epoch, q.AtMs = b.head.Epoch, max(b.head.Time.UnixMilli(), 0)
	}
	return &handles.Operation{Method: handles.ImportKeys, Key: key, Request: q, Reply: new(quernv1.TransferServiceImportResponse)}
}

// writeBatches writes batches concurrently.
func (i *importer) writeBatches(ctx context.Context, all []*importBatch) error {
	ops := make([]*handles.Operation, len(all))
	for n, b := range all {
		ops[n] = i.operation(b, b.keys[0].GetKey())
	}
	handles.InvokeAll(ctx, i, ops)
	var failed error
	for n, b := range all {
		err := ops[n].Err
		if a, ok := ops[n].Reply.(*quernv1.TransferServiceImportResponse); ok && err == nil {
			i.note(&i.written, b, a.GetOutcomes())
			err = b.failures(a.GetFailures())
		}
		if failed == nil {
			failed = err
		}
	}
	return failed
}

// writeParts writes a record that may be too large for one request. The record's state is sent
// last. If count is set, the outcome of the last part is counted as the outcome of a key.
func (i *importer) writeParts(ctx context.Context, kind string, line int, record *quernv1.KeyRecord, count bool) error {
	if err := i.awaitAsync(); err != nil {
		return err
	}
	parts := partsOf(record)
	for n, part := range parts {
		b := &importBatch{kind: kind, head: i.head, keys: []*quernv1.KeyRecord{part}, lines: []int{line}}
		before := i.written
		if err := i.writeBatches(ctx, []*importBatch{b}); err != nil {
			return err
		}
		if !count || n < len(parts)-1 {
			i.written = before
		}
	}
	return nil
}

// partsOf splits a record into parts that each fit in a request.
func partsOf(record *quernv1.KeyRecord) (parts []*quernv1.KeyRecord) {
	part, size := new(quernv1.KeyRecord), 0
	next := func(more int) *quernv1.KeyRecord {
		if size += more; size >= batchBytes || size == more {
			part, size = &quernv1.KeyRecord{Key: record.GetKey(), More: true}, more
			parts = append(parts, part)
		}
		return part
	}
	for _, a := range record.GetAnswers() {
		p := next(proto.Size(a))
		p.Answers = append(p.Answers, a)
	}
	for _, m := range record.GetMessages() {
		p := next(proto.Size(m))
		p.Messages = append(p.Messages, m)
	}
	whole := uint32(len(record.GetState()))
	for state := range slices.Chunk(record.GetState(), batchBytes) {
		parts = append(parts, &quernv1.KeyRecord{Key: record.GetKey(), More: true, State: state, StateSize: whole})
	}
	return append(parts, &quernv1.KeyRecord{
		Key: record.GetKey(), Guards: record.GetGuards(), StateSize: whole, More: record.GetMore(),
		Collections: record.GetCollections(), Changed: record.GetChanged(), UploadId: record.GetUploadId(), Part: record.GetPart(),
	})
}

// pause pauses message delivery if the file contains a user-defined kind. A caller without the
// right to pause can still import if delivery is already paused.
func (i *importer) pause(ctx context.Context) error {
	own := []string{handles.KindCounter, handles.KindMap, handles.KindLock, handles.KindTransaction, handles.KindMany}
	if !slices.ContainsFunc(i.order.kinds, func(kind string) bool { return !slices.Contains(own, kind) }) {
		return nil
	}
	switch err := i.PauseGrains(ctx); {
	case errors.Is(err, failure.Denied):
		return nil
	case err != nil:
		return err
	}
	i.shown.clear()
	fmt.Fprintln(i.app.stderr, "quern: grains are paused: once the import has succeeded, run quern grain resume to deliver their messages and reminders")
	return nil
}

// raiseEpochs raises the epochs of all shards above the file's epoch. Even shards that receive no
// key need a higher epoch, because the exporting store may have issued fencing tokens for locks
// that are now free. To address each shard, raiseEpochs makes up a key by appending a number to
// the file's first key. A caller whose rights cover only a key prefix is then still allowed to
// send the request.
func (i *importer) raiseEpochs(ctx context.Context) error {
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
	handles.InvokeAll(ctx, i, ops)
	for _, op := range ops {
		if op.Err != nil && !errors.Is(op.Err, failure.Denied) {
			return op.Err
		}
	}
	return nil
}
