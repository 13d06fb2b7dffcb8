package states

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage/internal/payload"
)

// View is a consistent view of the whole database at one position, which is read in pieces. A View
// must be closed before its DB is closed.
type View struct {
	snapshot *pebble.Snapshot
	it       *pebble.Iterator
	open     *atomic.Int32 // DB.views
	bytes    int64
	pieces   uint64 // the number of calls of Next
}

// viewBytes is the size of a piece, unless a single record is larger.
const viewBytes = 256 << 10

// iteratorPieces is the number of pieces that one iterator reads. An iterator keeps every table that a
// compaction replaces, which could double the database. The snapshot keeps only the overwritten records.
const iteratorPieces = 32

// TableBytes returns the size of the current tables on disk.
func (d *DB) TableBytes() int64 { return d.pebble.Metrics().Total().TablesSize }

// DataBytes estimates the size of the tables without compression. It reads nothing, and extrapolates from the tables
// whose statistics Pebble has loaded.
func (d *DB) DataBytes() int64 {
	levels, _ := d.pebble.SSTables() // cannot fail without options
	var all, known, raw float64
	for _, tables := range levels {
		for i := range tables {
			t := &tables[i]
			all += float64(t.Size)
			if t.TableStats.NumEntries > 0 {
				known += float64(t.Size)
				raw += float64(t.TableStats.RawKeySize + t.TableStats.RawValueSize)
			}
		}
	}
	return int64(all * max(raw/max(known, 1), 1))
}

// TableBytes returns the size of the database's tables when the view was taken.
func (v *View) TableBytes() int64 { return v.bytes }

// renewIterator continues with an iterator over the current tables.
func (v *View) renewIterator() error {
	o := &pebble.IterOptions{LowerBound: []byte{kindRow}, UpperBound: []byte{kindState + 1}}
	old := v.it
	if old != nil {
		o.LowerBound = slices.Clone(old.Key())
	}
	it, err := v.snapshot.NewIter(o)
	if err != nil {
		return err
	}
	v.it = it
	v.it.First()
	if old != nil {
		return old.Close()
	}
	return nil
}

// Next appends the next piece to b, encoded as a payload. The rows come first, followed by the
// records of each shard in key order, in batches whose epoch and time are zero. Next returns
// io.EOF after the last piece.
func (v *View) Next(b []byte) ([]byte, error) {
	v.pieces++
	if v.it == nil || (v.pieces%iteratorPieces == 0 && v.it.Valid()) {
		if err := v.renewIterator(); err != nil {
			return b, err
		}
	}
	if !v.it.Valid() {
		if err := v.it.Error(); err != nil {
			return b, err
		}
		return b, io.EOF
	}
	const counted = 4 // size of the record count at the end of a batch header
	shard, count, header := uint32(0), uint32(0), 0
	for size := len(b) + viewBytes; v.it.Valid() && len(b) < size; v.it.Next() {
		of, key, isRow, ok := ParseKey(v.it.Key())
		switch {
		case !ok:
			return b, fmt.Errorf("bad key %x", v.it.Key())
		case isRow:
			r, ok := payload.DecodeRow(v.it.Value())
			if !ok {
				return b, fmt.Errorf("bad row of shard %d", of)
			}
			b = payload.AppendRowEntry(b, of, &r)
			continue
		case count == 0 || of != shard:
			b = payload.AppendBatchHeader(b, of, 0, 0, 0)
			shard, count, header = of, 0, len(b)
		}
		b = payload.AppendRecord(b, key, v.it.Value(), false)
		count++
		binary.LittleEndian.PutUint32(b[header-counted:], count)
	}
	return b, v.it.Error()
}

// Close releases the view.
func (v *View) Close() error {
	var err error
	if v.it != nil {
		err = v.it.Close()
	}
	if v.snapshot != nil { // nil if the snapshot was never taken
		err = errors.Join(err, v.snapshot.Close())
		v.open.Add(-1)
	}
	return err
}
