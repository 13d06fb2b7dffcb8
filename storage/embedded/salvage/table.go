package salvage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/crc32"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/states"
)

// unknownLevel is the level of a table that no trusted MANIFEST lists.
const unknownLevel = -1

// table describes one of Pebble's tables. Its bounds and its sequence number may be wider than its content.
type table struct {
	path              string
	number            uint64
	level             int
	smallest, largest []byte
	newest            pebble.SeqNum
}

// version is the newest entry that a table has for a key.
type version struct {
	key, value []byte
	number     pebble.SeqNum
	deleted    bool
}

// rangeDeletion deletes the versions of the keys with from <= key < to whose sequence numbers are below its own.
type rangeDeletion struct {
	from, to []byte
	number   pebble.SeqNum
}

// hole is a range of keys, including both ends, in which entries of a table may be lost.
type hole struct {
	*table

	from, to []byte
	cause    error
	// onlyDeletions is set if nothing but range deletions can be lost.
	onlyDeletions bool
	// doubted counts the saved records that the hole may have replaced.
	doubted int
}

// mayReplace reports whether the hole may have had a newer entry than the version from another table.
func (h *hole) mayReplace(v *version, in *table) bool {
	if in == h.table || bytes.Compare(v.key, h.from) < 0 || bytes.Compare(v.key, h.to) > 0 {
		return false
	}
	if h.level > 0 || in.level > 0 {
		return h.level < in.level
	}
	return v.number <= h.newest
}

// cursor reads a table block by block, because Pebble's iterators cannot get past a damaged one.
type cursor struct {
	*table

	found  func(*hole)
	file   vfs.File       // nil if there are no blocks
	blocks []block.Handle // that have not been read
	// noIndex says why the table may have further blocks.
	noIndex error
	// versions is the rest of the current block, and last is the last key of that block, or nil.
	versions []version
	last     []byte
}

// open finds the table's blocks, and returns its range deletions.
func (c *cursor) open(ctx context.Context, fs vfs.FS) (deletions []rangeDeletion, err error) {
	reader, _, err := states.OpenTable(ctx, fs, c.path)
	c.noIndex = err
	if err == nil {
		defer reader.Close()
		c.blocks, c.noIndex = indexedBlocks(reader)
		deletions, err = rangeDeletions(ctx, reader)
	}
	for _, err := range []error{err, c.noIndex} {
		if err != nil && !states.IsDamage(err) {
			return nil, err
		}
	}
	if c.noIndex != nil {
		content, _, err := files.Salvage(fs, c.path)
		if err != nil && !states.IsDamage(err) {
			return nil, err
		}
		c.blocks = leadingBlocks(content)
	}
	if err != nil && (len(c.blocks) > 0 || c.noIndex == nil) { // otherwise the whole table is a hole
		c.found(&hole{table: c.table, from: c.smallest, to: c.largest, cause: err, onlyDeletions: true})
	}
	if len(c.blocks) == 0 {
		return deletions, nil
	}
	c.file, err = fs.Open(c.path)
	return deletions, err
}

func (c *cursor) close() {
	if c.file != nil {
		_ = c.file.Close() // it was only read
	}
}

func indexedBlocks(reader *sstable.Reader) (blocks []block.Handle, err error) {
	layout, err := reader.Layout()
	if err != nil {
		return nil, err
	}
	for _, b := range layout.Data {
		blocks = append(blocks, b.Handle)
	}
	return blocks, nil
}

// leadingBlocks finds the blocks of records before the first damage, without an index. They are at the start of
// a table, and each ends with its checksum.
func leadingBlocks(content []byte) (blocks []block.Handle) {
	start, sum := 0, states.BlockSum(0)
	for at := 0; at+block.TrailerLen <= len(content); {
		sum = sum.Add(content[at : at+1])
		at++
		if !sum.Matches(content[at:]) {
			continue
		}
		at += crc32.Size
		b := block.Handle{Offset: uint64(start), Length: uint64(at - start - block.TrailerLen)}
		if _, err := decodeBlock(content[start:at], b); err != nil { // the index begins here
			break
		}
		blocks = append(blocks, b)
		start, sum = at, 0
	}
	return blocks
}

func rangeDeletions(ctx context.Context, reader *sstable.Reader) (all []rangeDeletion, err error) {
	it, err := reader.NewRawRangeDelIter(ctx, sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if err != nil || it == nil {
		return nil, err
	}
	defer it.Close()
	span, err := it.First()
	for ; span != nil; span, err = it.Next() {
		all = append(all, rangeDeletion{bytes.Clone(span.Start), bytes.Clone(span.End), span.LargestSeqNum()})
	}
	return all, err
}

// fill reads blocks until c.versions is not empty or the table ends, and passes on any hole before that point.
func (c *cursor) fill() error {
	var damage error
	for ; len(c.versions) == 0 && len(c.blocks) > 0; c.blocks = c.blocks[1:] {
		b := c.blocks[0]
		stored := make([]byte, b.Length+block.TrailerLen)
		n, err := c.file.ReadAt(stored, int64(b.Offset))
		if n == len(stored) {
			c.versions, err = decodeBlock(stored, b)
		} else if !states.IsDamage(err) {
			return err
		}
		damage = cmp.Or(damage, err)
	}
	h := hole{table: c.table, from: c.smallest, to: c.largest, cause: damage}
	if c.last != nil {
		h.from = c.last
	}
	if len(c.versions) > 0 {
		h.to = c.versions[0].key
		c.last = c.versions[len(c.versions)-1].key
	} else if !bytes.Equal(c.last, c.largest) {
		h.cause = cmp.Or(damage, c.noIndex)
	}
	if h.cause != nil {
		c.found(&h)
	}
	return nil
}

// keySchema is Pebble's default, with which all releases write their tables.
var keySchema = colblk.DefaultKeySchema(pebble.DefaultComparer, 16)

// decodeBlock verifies and decodes a block of records with its trailer.
func decodeBlock(stored []byte, b block.Handle) (versions []version, err error) {
	defer func() {
		if recover() != nil { // Pebble's decoders panic on other content
			versions, err = nil, errors.New("not a block of records")
		}
	}()
	if err := states.CheckBlock(stored, b); err != nil {
		return nil, err
	}
	compression, packed := block.CompressionIndicator(stored[b.Length]), stored[:b.Length]
	size, err := block.DecompressedLen(compression, packed)
	if err != nil {
		return nil, err
	}
	content := make([]byte, size)
	if err := block.DecompressInto(compression, packed, content); err != nil {
		return nil, err
	}
	var decoder colblk.DataBlockDecoder
	decoder.Init(&keySchema, content)
	var it colblk.DataBlockIter
	it.InitOnce(&keySchema, pebble.DefaultComparer, nil) // only hidden versions have their values in other blocks
	// The table marks each version that it has replaced, so such a version stays hidden if the newer one is lost.
	if err := it.Init(&decoder, block.IterTransforms{HideObsoletePoints: true}); err != nil {
		return nil, err
	}
	for kv := it.First(); kv != nil; kv = it.Next() {
		set := kv.Kind() == pebble.InternalKeyKindSet || kv.Kind() == pebble.InternalKeyKindSetWithDelete
		versions = append(versions, version{key: bytes.Clone(kv.K.UserKey), value: kv.InPlaceValue(), number: kv.SeqNum(), deleted: !set})
	}
	return versions, it.Close()
}
