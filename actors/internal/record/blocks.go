package record

import (
	"encoding/binary"
	"errors"
)

// TableBlocks has one record, whose key is only this byte. The record lists the shard's blocks. Earlier
// releases never read it.
const TableBlocks = 'b'

// Block names the handlers that an operator has blocked. Kind is the stored name of the kind. An empty Key
// means all grains, and an empty Method means all handlers.
type Block struct{ Kind, Key, Method string }

// ReadOnly is the block that makes a shard refuse all writes. It names no kind, and so blocks no handler by itself.
var ReadOnly = Block{}

// Unknown is the block that stands for all blocks of a damaged record. It refuses all handlers and all writes.
var Unknown = Block{Method: "$unknown"}

// Blocks has the time at which each block began, in Unix milliseconds.
type Blocks map[Block]int64

var errBlocks = errors.New("actors: malformed list of blocks")

// Append appends the record of the blocks, which is empty if there are none.
func (all Blocks) Append(b []byte) []byte {
	for one, since := range all {
		b = appendName(appendName(appendName(b, one.Kind), one.Key), one.Method)
		b = binary.BigEndian.AppendUint64(b, uint64(since))
	}
	return b
}

// DecodeBlocks decodes the result of [Blocks.Append]. It does not retain b.
func DecodeBlocks(b []byte) (Blocks, error) {
	all := make(Blocks)
	for len(b) > 0 {
		var names [3]string
		for i := range names {
			name, rest, ok := CutName(b)
			if !ok {
				return nil, errBlocks
			}
			names[i], b = string(name), rest
		}
		if len(b) < 8 {
			return nil, errBlocks
		}
		all[Block{Kind: names[0], Key: names[1], Method: names[2]}] = int64(binary.BigEndian.Uint64(b))
		b = b[8:]
	}
	return all, nil
}
