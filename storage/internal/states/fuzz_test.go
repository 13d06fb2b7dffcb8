package states

import (
	"bytes"
	"testing"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// FuzzTail applies an arbitrary payload, and checks that a lookup finds every record that the tail
// lists.
func FuzzTail(f *testing.F) {
	row := payload.AppendRowEntry(nil, 1, &payload.Row{Epoch: 3})
	batch := payload.AppendBatch(nil, &storage.Batch{Shard: 1, Epoch: 3, Time: 9, Records: []storage.Record{
		{Key: []byte("a"), Value: []byte("1")}, {Key: []byte("b"), Delete: true}, {Key: nil, Value: nil}, {Key: []byte("a"), Value: []byte("2")},
	}})
	f.Add(append(row, batch...))
	f.Add(append(bytes.Clone(row), batch[:len(batch)-1]...))
	f.Fuzz(func(t *testing.T, content []byte) {
		tail, rows := NewTail(4), make([]payload.Row, 4)
		_, _ = tail.Apply(rows, content, tail.Adopt(content))
		for shard := range rows {
			for _, it := range tail.Collect(nil, uint32(shard)) {
				value, deleted, ok := tail.get(uint32(shard), xxhash.Sum64(it.Key), it.Key, noLimit)
				if !ok || deleted != it.Deleted || !bytes.Equal(value, it.Value) {
					t.Errorf("key %q is listed with %q and found with %q", it.Key, it.Value, value)
				}
			}
		}
	})
}
