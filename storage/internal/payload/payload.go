package payload

import (
	"encoding/binary"
	"errors"

	"github.com/quern-io/quern/storage"
)

// Each entry of a payload starts with one of these bytes.
const (
	kindBatch = 'B'
	kindRow   = 'R'
	// End is a complete entry of one byte.
	End = 'E'
)

const (
	// BatchHeaderSize is the size of a batch entry without its records.
	BatchHeaderSize = 1 + 4 + 8 + 8 + 4
	// RowEntrySize is the size of a row entry.
	RowEntrySize = 1 + 4 + rowSize
	rowSize      = 8 + 16 + 8
	// RecordOverhead is an upper bound on the size of a record without its key and value.
	RecordOverhead = storage.RecordOverhead
)

// ErrMalformed means that the bytes are not a valid payload.
var ErrMalformed = errors.New("malformed payload")

// Row is the metadata that a store keeps for each shard.
type Row struct {
	// Epoch is the highest epoch raised so far, and Incarnation identifies the process that raised
	// that epoch.
	Epoch       uint64
	Incarnation [16]byte
	// Time is the shard's clock at its last commit, in Unix milliseconds.
	Time int64
}

// AppendRow appends a row without an entry header.
func AppendRow(b []byte, r *Row) []byte {
	b = binary.LittleEndian.AppendUint64(b, r.Epoch)
	b = append(b, r.Incarnation[:]...)
	return binary.LittleEndian.AppendUint64(b, uint64(r.Time))
}

// DecodeRow decodes the output of AppendRow.
func DecodeRow(b []byte) (r Row, ok bool) {
	if len(b) != rowSize {
		return r, false
	}
	r.Epoch = binary.LittleEndian.Uint64(b)
	copy(r.Incarnation[:], b[8:24])
	r.Time = int64(binary.LittleEndian.Uint64(b[24:]))
	return r, true
}

// AppendRowEntry appends the entry for a shard's row.
func AppendRowEntry(b []byte, shard uint32, r *Row) []byte {
	b = append(b, kindRow)
	b = binary.LittleEndian.AppendUint32(b, shard)
	return AppendRow(b, r)
}

// AppendBatchHeader appends the header of a batch entry. The caller must then append exactly the
// given number of records.
func AppendBatchHeader(b []byte, shard uint32, epoch uint64, time int64, count int) []byte {
	b = append(b, kindBatch)
	b = binary.LittleEndian.AppendUint32(b, shard)
	b = binary.LittleEndian.AppendUint64(b, epoch)
	b = binary.LittleEndian.AppendUint64(b, uint64(time))
	return binary.LittleEndian.AppendUint32(b, uint32(count))
}

// AppendRecord appends the key length, the value length with the delete bit, the key and the
// value.
func AppendRecord(b, key, value []byte, deleted bool) []byte {
	if deleted {
		b = binary.AppendUvarint(b, uint64(len(key)))
		b = append(b, 1)
		return append(b, key...)
	}
	b = binary.AppendUvarint(b, uint64(len(key)))
	b = binary.AppendUvarint(b, uint64(len(value))<<1)
	b = append(b, key...)
	return append(b, value...)
}

// uvarint is binary.Uvarint with a fast path for one-byte values.
func uvarint(b []byte) (uint64, int) {
	if len(b) > 0 && b[0] < 0x80 {
		return uint64(b[0]), 1
	}
	return binary.Uvarint(b)
}

// DecodeRecord decodes the record at the start of b. The key and the value alias b.
func DecodeRecord(b []byte) (key, value []byte, deleted bool, size int, ok bool) {
	klen, n := uvarint(b)
	if n <= 0 {
		return nil, nil, false, 0, false
	}
	vlen, m := uvarint(b[n:])
	if m <= 0 {
		return nil, nil, false, 0, false
	}
	deleted = vlen&1 != 0
	vlen >>= 1
	rest := uint64(len(b) - n - m)
	if klen > rest || vlen > rest-klen || (deleted && vlen != 0) {
		return nil, nil, false, 0, false
	}
	at := n + m
	key = b[at : at+int(klen) : at+int(klen)]
	at += int(klen)
	value = b[at : at+int(vlen) : at+int(vlen)]
	return key, value, deleted, at + int(vlen), true
}

// BatchBound returns an upper bound on the encoded size of a batch.
func BatchBound(b *storage.Batch) int {
	n := BatchHeaderSize
	for i := range b.Records {
		n += len(b.Records[i].Key) + len(b.Records[i].Value) + RecordOverhead
	}
	return n
}

// AppendBatch appends the entry for a batch.
func AppendBatch(b []byte, batch *storage.Batch) []byte {
	b = AppendBatchHeader(b, batch.Shard, batch.Epoch, batch.Time, len(batch.Records))
	for i := range batch.Records {
		r := &batch.Records[i]
		b = AppendRecord(b, r.Key, r.Value, r.Delete)
	}
	return b
}

// Batch is an encoded batch within a payload.
type Batch struct {
	Shard uint32
	Epoch uint64
	Time  int64
	// Entry is the whole entry, including the header and the records.
	Entry []byte
}

// CutBatch returns the batch at the start of b and the bytes after the batch. Both results alias
// b.
func CutBatch(b []byte) (batch Batch, rest []byte, ok bool) {
	if len(b) < BatchHeaderSize || b[0] != kindBatch {
		return batch, nil, false
	}
	at := BatchHeaderSize
	for range binary.LittleEndian.Uint32(b[21:]) {
		_, _, _, size, ok := DecodeRecord(b[at:])
		if !ok {
			return batch, nil, false
		}
		at += size
	}
	return Batch{
		Shard: binary.LittleEndian.Uint32(b[1:]),
		Epoch: binary.LittleEndian.Uint64(b[5:]),
		Time:  int64(binary.LittleEndian.Uint64(b[13:])),
		Entry: b[:at:at],
	}, b[at:], true
}

// HasBatches reports whether a payload begins with a batch.
func HasBatches(payload []byte) bool { return len(payload) > 0 && payload[0] == kindBatch }

// IsEnd reports whether a payload consists of the entry End.
func IsEnd(payload []byte) bool { return len(payload) == 1 && payload[0] == End }

// Visitor receives the entries of a payload in order. If a method returns an error, the walk
// stops. Offsets are relative to the start of the payload.
type Visitor interface {
	Batch(shard uint32, epoch uint64, time int64, count int) error
	// Record is called for each record of the preceding batch, with the record's offset.
	Record(offset int, key []byte)
	Row(shard uint32, r Row) error
	End()
}

// Walk decodes a payload and passes its entries to v. Walk returns ErrMalformed if it meets
// invalid bytes; v has then already seen the entries that precede the invalid bytes.
func Walk(payload []byte, v Visitor) error {
	for at := 0; at < len(payload); {
		rest := payload[at:]
		switch {
		case rest[0] == kindBatch && len(rest) >= BatchHeaderSize:
			n, err := walkBatch(rest, at, v)
			if err != nil {
				return err
			}
			at += n
		case rest[0] == kindRow && len(rest) >= RowEntrySize:
			r, _ := DecodeRow(rest[5:RowEntrySize])
			if err := v.Row(binary.LittleEndian.Uint32(rest[1:]), r); err != nil {
				return err
			}
			at += RowEntrySize
		case rest[0] == End:
			v.End()
			at++
		default:
			return ErrMalformed
		}
	}
	return nil
}

func walkBatch(b []byte, base int, v Visitor) (int, error) {
	count := int(binary.LittleEndian.Uint32(b[21:]))
	err := v.Batch(binary.LittleEndian.Uint32(b[1:]), binary.LittleEndian.Uint64(b[5:]),
		int64(binary.LittleEndian.Uint64(b[13:])), count)
	if err != nil {
		return 0, err
	}
	at := BatchHeaderSize
	for range count {
		key, _, _, size, ok := DecodeRecord(b[at:])
		if !ok {
			return 0, ErrMalformed
		}
		v.Record(base+at, key)
		at += size
	}
	return at, nil
}
