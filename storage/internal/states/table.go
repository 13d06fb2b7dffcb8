package states

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// checkBytes is how much of a table a check reads at a time.
const checkBytes = 256 << 10

func tableName(number uint64) string { return fmt.Sprintf("%06d.sst", number) }

// tableNumber is the inverse of tableName.
func tableNumber(name string) (number uint64, ok bool) {
	number, err := strconv.ParseUint(strings.TrimSuffix(name, ".sst"), 10, 64)
	return number, err == nil && name == tableName(number)
}

// TablePath returns the path of the table with the given number.
func TablePath(fs vfs.FS, dir string, number uint64) string {
	return fs.PathJoin(dir, tableName(number))
}

// TablesIn returns the numbers of all tables in a directory, current or not.
func TablesIn(fs vfs.FS, dir string) (map[uint64]bool, error) {
	numbers := make(map[uint64]bool)
	names, err := fs.List(dir)
	for _, name := range names {
		if number, ok := tableNumber(name); ok {
			numbers[number] = true
		}
	}
	return numbers, err
}

// IsDamage reports whether a read has failed because its file is missing, modified or unreadable, and not for a
// reason such as a lack of permission.
func IsDamage(err error) bool { return errors.Is(asDamage(err), files.ErrCorrupt) }

// BeforeRecords reports whether a key of a table sorts before the keys of all records.
func BeforeRecords(key []byte) bool { return len(key) == 0 || key[0] < kindState }

// AfterRecords reports whether a key of a table sorts after the keys of all records.
func AfterRecords(key []byte) bool { return len(key) > 0 && key[0] > kindState }

// ParsePosition decodes the entry that has the database's position. The result ok is false for any other entry.
func ParsePosition(key, value []byte) (cluster [16]byte, p Position, ok bool) {
	if !bytes.Equal(key, metaPosition) || len(value) < 24 {
		return cluster, p, false
	}
	return [16]byte(value), Position{Seq: binary.LittleEndian.Uint64(value[16:]), Note: bytes.Clone(value[24:])}, true
}

// OpenTable opens a table without its database. Closing the reader closes the file.
func OpenTable(ctx context.Context, fs vfs.FS, path string) (*sstable.Reader, vfs.File, error) {
	file, err := fs.Open(path)
	if err != nil {
		return nil, nil, err
	}
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return nil, nil, errors.Join(err, file.Close())
	}
	o := new(pebble.Options)
	o.EnsureDefaults()
	reader, err := sstable.NewReader(ctx, readable, o.MakeReaderOptions())
	if err != nil {
		_ = readable.Close()
		return nil, nil, err
	}
	return reader, file, nil
}

// CheckTable verifies all checksums of a table. It returns files.ErrCorrupt or a file system error.
func CheckTable(ctx context.Context, fs vfs.FS, path string) error {
	reader, file, err := OpenTable(ctx, fs, path)
	if err == nil {
		defer reader.Close()
		err = checkBlocks(reader, file)
	}
	if err != nil {
		return asDamage(fmt.Errorf("table %s: %w", path, err))
	}
	return nil
}

// BlockSum is the running checksum of a block.
type BlockSum uint32

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Add returns the checksum after further bytes.
func (s BlockSum) Add(b []byte) BlockSum { return BlockSum(crc32.Update(uint32(s), castagnoli, b)) }

// Matches reports whether stored begins with the checksum, in the masked form that ends a block [source: internal/crc].
func (s BlockSum) Matches(stored []byte) bool {
	return bits.RotateLeft32(uint32(s), 17)+0xa282ead8 == binary.LittleEndian.Uint32(stored)
}

// CheckBlock verifies a block with its trailer. Pebble's own check can search a bad block for seconds.
func CheckBlock(stored []byte, b block.Handle) error {
	end := len(stored) - crc32.Size
	if !BlockSum(0).Add(stored[:end]).Matches(stored[end:]) {
		return fmt.Errorf("%w: bad checksum in the block at offset %d", files.ErrCorrupt, b.Offset)
	}
	return nil
}

// checkBlocks differs from Pebble's ValidateBlockChecksums in that it reads large pieces, decompresses no
// records, and includes the blocks of values.
func checkBlocks(reader *sstable.Reader, file io.ReaderAt) error {
	layout, err := reader.Layout() // verifies the blocks that describe the others
	if err != nil {
		return err
	}
	blocks := append([]block.Handle{layout.RangeDel}, layout.ValueBlock...)
	for _, b := range layout.Data {
		blocks = append(blocks, b.Handle)
	}
	for _, b := range layout.Filter {
		blocks = append(blocks, b.Handle)
	}
	blocks = slices.DeleteFunc(blocks, func(b block.Handle) bool { return b.Length == 0 })
	slices.SortFunc(blocks, func(a, b block.Handle) int { return cmp.Compare(a.Offset, b.Offset) })
	in := bufio.NewReaderSize(io.NewSectionReader(file, 0, math.MaxInt64), int(min(checkBytes, layout.Footer.Offset)))
	var content []byte
	var offset uint64
	for _, b := range blocks {
		if _, err := in.Discard(int(b.Offset - offset)); err != nil {
			return err
		}
		size := int(b.Length) + block.TrailerLen
		content = slices.Grow(content[:0], size)[:size]
		if _, err := io.ReadFull(in, content); err != nil {
			return err
		}
		if err := CheckBlock(content, b); err != nil {
			return err
		}
		offset = b.Offset + uint64(size)
	}
	return nil
}
