package record

import "encoding/binary"

// TableShape holds the shapes of kinds. Its records apply to the whole store, and may be in any shard.
const TableShape = 'k'

// BuildName takes the place of a kind in the key of a build's record.
const BuildName = "$build"

// ShapeKey returns the key of a kind's shape that was deployed at the given time.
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
