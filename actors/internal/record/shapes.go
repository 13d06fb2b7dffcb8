package record

import (
	"bytes"
	"encoding/binary"
)

// TableShape holds the shapes of kinds. Its records apply to the whole store, and may be in any shard.
const TableShape = 'k'

// ShapeKey returns the key of a kind's shape that was first used at the given time.
func ShapeKey(at int64, kind string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{TableShape}, uint64(at)), kind...)
}

// ShapeTime returns the time in a key of TableShape, or 0 if the key is malformed.
func ShapeTime(key []byte) int64 {
	if len(key) < 1+8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(key[1:]))
}

// NamesCollection returns false if a record of TableHeads certainly has no head of the collection.
func NamesCollection(heads []byte, name string) bool {
	return bytes.Contains(heads, appendName(nil, name))
}
