package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// CommandBytes is the size of an encoded [Command].
const CommandBytes = 16

// Command describes one operation of a batch, except for the operation's request.
type Command struct {
	// Number, Settled and SettledOther have the same meaning as in Operation. A SettledOther of 0
	// settles nothing.
	Number, Settled, SettledOther uint64
	// Hash is keyspace.Shard(key, keyspace.MaxShards), according to the sender. The bits that the
	// shard does not depend on are only a hint, and may have any value.
	Hash uint16
	// Method and Session are reference numbers, as in Operation.
	Method, Session uint16
}

// Shard returns the command's shard, given the number of shards.
func (c *Command) Shard(shards uint32) uint32 { return uint32(c.Hash) & (shards - 1) }

// Encodable reports whether a batch can carry the command's numbers. It is true of all numbers
// that a shard can accept.
func (c *Command) Encodable() bool {
	return c.Number == 0 || (c.Settled <= c.Number && c.Number-c.Settled <= math.MaxUint16)
}

var (
	errSettled    = errors.New("a command's settled number is negative")
	errNoCommands = errors.New("the field commands is missing: upgrade the client")
)

// readCommands decodes the fields commands and settled_others of a batch whose requests have been
// decoded.
func (in *Batch) readCommands(b []byte, others []uint64) error {
	if len(b) == 0 {
		return malformed("batch", errNoCommands)
	}
	n := len(in.Requests)
	if len(b) != n*CommandBytes || len(others)%2 != 0 {
		return malformed("batch", errBatch)
	}
	in.Commands = slices.Grow(in.Commands, n)[:n]
	for i := range in.Commands {
		head, number := binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])
		if head>>48 > number {
			return malformed("batch", errSettled)
		}
		c := &in.Commands[i]
		c.Number = number
		c.Settled = number - head>>48
		c.SettledOther = 0
		c.Hash = uint16(head)
		c.Method = uint16(head >> 16)
		c.Session = uint16(head >> 32)
		b = b[CommandBytes:]
	}
	for ; len(others) > 0; others = others[2:] {
		if others[0] >= uint64(n) {
			return malformed("batch", errBatch)
		}
		in.Commands[others[0]].SettledOther = others[1]
	}
	return nil
}

// A BatchWriter collects the commands of a batch that is being written. The zero value is an
// empty batch.
type BatchWriter struct {
	commands, others []byte
	infos            []byte // the encoded fields info and infos
	info             []byte // the latest info, which is the end of infos
}

// Reset empties the batch, and keeps its memory for reuse.
func (w *BatchWriter) Reset() {
	*w = BatchWriter{commands: w.commands[:0], others: w.others[:0], infos: w.infos[:0]}
}

// Len returns the number of commands.
func (w *BatchWriter) Len() int { return len(w.commands) / CommandBytes }

// Size returns the encoded size of the commands and their infos.
func (w *BatchWriter) Size() int { return len(w.commands) + len(w.infos) }

// SetInfo sets the encoded CallInfo of the commands that are added from now on, of which there must be
// at least one.
func (w *BatchWriter) SetInfo(info []byte) {
	switch {
	case bytes.Equal(info, w.info):
		return
	case w.Len() == 0:
		w.infos = appendBytes(w.infos, batchInfo, info)
	default:
		b, start := begin(w.infos, batchInfos)
		b = appendUint(b, infoPlace, uint64(w.Len()))
		w.infos = end(appendBytes(b, infoValue, info), start)
	}
	w.info = w.infos[len(w.infos)-len(info):]
}

// Add adds a command, which must be encodable.
func (w *BatchWriter) Add(c *Command) {
	head := uint64(c.Hash) | uint64(c.Method)<<16 | uint64(c.Session)<<32
	if c.Number != 0 {
		head |= (c.Number - c.Settled) << 48
	}
	if c.SettledOther != 0 {
		w.others = protowire.AppendVarint(protowire.AppendVarint(w.others, uint64(w.Len())), c.SettledOther)
	}
	w.commands = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(w.commands, head), c.Number)
}

// Append appends the batch to a frame, except for its requests. Of the header, it uses the fields
// ID, TimeoutMS and Hops. The caller must then append one request per command, each enclosed
// by [BeginBatchRequest] and [End]. The argument requestBytes is the exact total size of those
// requests, including their enclosures.
func (w *BatchWriter) Append(b []byte, header *Batch, requestBytes int) []byte {
	b, start := begin(b, requestBatches)
	b = appendUint(b, batchID, header.ID)
	b = appendUint(b, batchTimeout, uint64(header.TimeoutMS))
	b = appendUint(b, batchHops, uint64(header.Hops))
	b = appendBytes(b, batchOthers, w.others)
	b = endAhead(b, start, len(w.infos)+1+protowire.SizeBytes(len(w.commands))+requestBytes)
	b = append(b, w.infos...)
	return appendBytes(b, batchCommands, w.commands)
}

// AppendBatchRequest appends an encoded request with its enclosure.
func AppendBatchRequest(b, request []byte) []byte {
	return protowire.AppendBytes(appendTag(b, batchRequests, protowire.BytesType), request)
}

// BatchRequestBytes returns the size of a request of n bytes with its enclosure.
func BatchRequestBytes(n int) int { return 1 + protowire.SizeBytes(n) }
