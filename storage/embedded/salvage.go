package embedded

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// Salvage copies everything that can be read from a snapshot's tables into a store that no node
// has used yet. Salvage reports each damaged part to the callback named "bad". Records that were
// stored in those parts may be missing afterwards, or have an older value.
func Salvage(ctx context.Context, fsys vfs.FS, dir string, into storage.Store, bad func(error)) error {
	dir = fsys.PathJoin(dir, statesDir)
	names, err := fsys.List(dir)
	if err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	var all []*table // sorted by compareTables
	var gaps rangeDeletions
	advance := func(t *table) {
		if !t.next() {
			t.close()
			return
		}
		i, _ := slices.BinarySearchFunc(all, t, compareTables)
		all = slices.Insert(all, i, t)
	}
	defer func() {
		for _, t := range all {
			t.close()
		}
	}()
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") {
			continue
		}
		t, err := openTable(ctx, fsys, fsys.PathJoin(dir, name), bad)
		if err != nil {
			bad(fmt.Errorf("%w: %s: %w", ErrCorrupt, fsys.PathJoin(dir, name), err))
			continue
		}
		if err := gaps.read(ctx, t.reader); err != nil {
			bad(fmt.Errorf("%w: %s: %w", ErrCorrupt, t.path, err))
		}
		advance(t)
	}
	slices.SortFunc(gaps.ahead, func(a, b rangeDeletion) int { return bytes.Compare(a.from, b.from) })
	w := &salvager{ctx: ctx, into: into, rows: make([]payload.Row, into.Info().Shards)}
	var last []byte
	for len(all) > 0 {
		t := all[len(all)-1]
		if !bytes.Equal(last, t.key) { // skip older versions of the previous key
			last = append(last[:0], t.key...)
			if !t.deleted && !gaps.hide(t.key, t.number) {
				if err := w.add(t.key, t.value); err != nil {
					return err
				}
			}
		}
		all = all[:len(all)-1]
		advance(t)
	}
	return w.end()
}

// compareTables orders tables so that the last one has the smallest current key, in its newest version.
func compareTables(a, b *table) int {
	return cmp.Or(bytes.Compare(b.key, a.key), cmp.Compare(a.number, b.number))
}

// rangeDeletion deletes the versions of the keys with from <= key < to whose sequence numbers are below its own.
type rangeDeletion struct {
	from, to []byte
	number   uint64
}

// rangeDeletions is a cursor in the range deletions of all tables.
type rangeDeletions struct {
	ahead   []rangeDeletion // start after the current key; must be sorted before hide is called
	current []rangeDeletion
}

// read adds the range deletions of a table.
func (r *rangeDeletions) read(ctx context.Context, table *sstable.Reader) error {
	it, err := table.NewRawRangeDelIter(ctx, sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if err != nil || it == nil {
		return err
	}
	defer it.Close()
	span, err := it.First()
	for ; span != nil; span, err = it.Next() {
		r.ahead = append(r.ahead, rangeDeletion{bytes.Clone(span.Start), bytes.Clone(span.End), uint64(span.LargestSeqNum())})
	}
	return err
}

// hide reports whether a version of a key is deleted. The keys of successive calls must ascend.
func (r *rangeDeletions) hide(key []byte, number uint64) bool {
	for len(r.ahead) > 0 && bytes.Compare(r.ahead[0].from, key) <= 0 {
		r.current = append(r.current, r.ahead[0])
		r.ahead = r.ahead[1:]
	}
	r.current = slices.DeleteFunc(r.current, func(d rangeDeletion) bool { return bytes.Compare(d.to, key) <= 0 })
	return slices.ContainsFunc(r.current, func(d rangeDeletion) bool { return d.number > number })
}

// table is a cursor in one of Pebble's tables.
type table struct {
	path   string
	reader *sstable.Reader
	it     sstable.Iterator
	bad    func(error)
	begun  bool

	key, value []byte
	number     uint64 // Pebble's sequence number for this version of the key
	deleted    bool
}

func readTable(ctx context.Context, fsys vfs.FS, path string) (*sstable.Reader, error) {
	file, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	o := new(pebble.Options)
	o.EnsureDefaults()
	reader, err := sstable.NewReader(ctx, readable, o.MakeReaderOptions())
	if err != nil {
		return nil, errors.Join(err, readable.Close())
	}
	return reader, nil
}

func openTable(ctx context.Context, fsys vfs.FS, path string, bad func(error)) (*table, error) {
	reader, err := readTable(ctx, fsys, path)
	if err != nil {
		return nil, err
	}
	it, err := reader.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		_ = reader.Close()
		return nil, err
	}
	return &table{path: path, reader: reader, it: it, bad: bad}, nil
}

func (t *table) close() {
	_ = t.it.Close()
	_ = t.reader.Close()
}

// next advances to the next readable key. It returns false at the end of the table.
func (t *table) next() bool {
	kv := t.it.First
	if t.begun {
		kv = t.it.Next
	}
	t.begun = true
	found := kv()
	for found == nil {
		err := t.it.Error()
		if err == nil {
			return false
		}
		t.bad(fmt.Errorf("%w: %s: %w", ErrCorrupt, t.path, err))
		// Find the first key after the damage by iterating backwards from the end.
		var behind []byte
		for one := t.it.Last(); one != nil && bytes.Compare(one.K.UserKey, t.key) > 0; one = t.it.Prev() {
			behind = append(behind[:0], one.K.UserKey...)
		}
		if behind == nil {
			return false
		}
		found = t.it.SeekGE(behind, 0)
	}
	value, _, err := found.Value(nil)
	if err != nil {
		t.bad(fmt.Errorf("%w: %s: %w", ErrCorrupt, t.path, err))
		return t.next()
	}
	t.key, t.value = append(t.key[:0], found.K.UserKey...), append(t.value[:0], value...)
	t.number = uint64(found.SeqNum())
	t.deleted = found.Kind() != pebble.InternalKeyKindSet && found.Kind() != pebble.InternalKeyKindSetWithDelete
	return true
}

// salvageBatch is the approximate size of the batches that Salvage commits.
const salvageBatch = 512 << 10

// salvager writes records into a store. The records arrive in Pebble's key order: first the rows
// of all shards, then the shards' records.
type salvager struct {
	ctx    context.Context // the salvager lives for one call
	into   storage.Store
	rows   []payload.Row
	raised bool
	batch  storage.Batch
	size   int
}

func (w *salvager) add(key, value []byte) error {
	shard, key, isRow, ok := states.ParseKey(key)
	if !ok || int(shard) >= len(w.rows) {
		return nil
	}
	if isRow {
		if r, ok := payload.DecodeRow(value); ok {
			w.rows[shard] = r
		}
		return nil
	}
	if err := w.raise(); err != nil {
		return err
	}
	if shard != w.batch.Shard || w.size >= salvageBatch {
		if err := w.flush(); err != nil {
			return err
		}
		w.batch = storage.Batch{Shard: shard, Epoch: w.rows[shard].Epoch, Time: w.rows[shard].Time}
	}
	w.batch.Records = append(w.batch.Records, storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
	w.size += len(key) + len(value)
	return nil
}

// raise restores the epochs of all shards.
func (w *salvager) raise() error {
	if w.raised {
		return nil
	}
	w.raised = true
	requests := make([]storage.Raise, len(w.rows))
	for i := range w.rows {
		w.rows[i].Epoch = max(w.rows[i].Epoch, 1)
		requests[i] = storage.Raise{Shard: uint32(i), Epoch: w.rows[i].Epoch}
	}
	w.batch.Epoch, w.batch.Time = w.rows[0].Epoch, w.rows[0].Time
	_, err := w.into.Raise(w.ctx, requests)
	return err
}

func (w *salvager) flush() error {
	if len(w.batch.Records) == 0 {
		return nil
	}
	v := w.into.Commit(w.ctx, []storage.Batch{w.batch})[0]
	w.batch.Records, w.size = nil, 0
	return v.Err
}

func (w *salvager) end() error {
	if err := w.raise(); err != nil {
		return err
	}
	return w.flush()
}
