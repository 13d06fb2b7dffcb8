package record

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/klauspost/compress/s2"

	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// A record of TableOutbox is a parcel: messages of one commit, to any shards. Its key has the number of the message that was
// first when the parcel was made. Its value is a Snappy block, because the messages of a commit resemble each other. For
// each message, the block contains:
//
//	uvarint  the shard to which it goes
//	varint   its number, minus the number in the key
//	uint32   its length, big-endian
//	bytes    the MessageRecord
//
// A record of TableTaken has the highest numbers that a shard has accepted from a block of TakenBlock shards. For each
// shard that has sent a message, the value contains the shard's position in the block (one byte) and the number (eight bytes).
//
// Up to release 0.10.0, each message and each accepted number had a record of its own. A store can have both forms.

// Carryover is the pseudo-shard of the messages that have reached a shard, but not yet their inboxes. That shard
// stores them as if it had sent them to Carryover, and accepts them as if they came from there.
const Carryover = keyspace.MaxShards

// TakenBlock is the number of shards whose accepted numbers share a record.
const TakenBlock = 64

const (
	anyShard       = math.MaxUint32 // in the key of a parcel
	lengthBytes    = 4
	maxParcelBytes = 64 << 20 // far more than a commit can have
	takenBytes     = 1 + 8
)

var errParcel = errors.New("actors: malformed record of outgoing messages")

// Outgoing is a message in an outbox.
type Outgoing struct {
	To      uint32
	Number  uint64
	Message []byte
}

// Ends returns the receiver and the sender of a message in the given shard's outbox. The receiver records the
// message's number under that sender.
func (m Outgoing) Ends(outbox uint32) (to, from uint32) {
	if m.To == Carryover {
		return outbox, Carryover
	}
	return m.To, outbox
}

// AppendOutboxKey appends the key of a record with a single message to the given shard.
func AppendOutboxKey(b []byte, to uint32, number uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(append(b, TableOutbox), to), number)
}

// AppendParcelKey appends the key of a parcel.
func AppendParcelKey(b []byte, number uint64) []byte { return AppendOutboxKey(b, anyShard, number) }

// IsParcelKey reports whether a valid key of TableOutbox belongs to a parcel.
func IsParcelKey(key []byte) bool { return binary.BigEndian.Uint32(key[1:]) == anyShard }

// ParcelNumber returns the number in a valid key of TableOutbox.
func ParcelNumber(key []byte) uint64 { return binary.BigEndian.Uint64(key[1+4:]) }

// BeginOutgoing appends the header of a message in a parcel. The caller must append the message, and then call EndOutgoing.
func BeginOutgoing(b []byte, parcel uint64, to uint32, number uint64) []byte {
	b = binary.AppendVarint(binary.AppendUvarint(b, uint64(to)), int64(number-parcel))
	return binary.BigEndian.AppendUint32(b, 0)
}

// EndOutgoing writes the length of the message b[start:] into its header.
func EndOutgoing(b []byte, start int) {
	binary.BigEndian.PutUint32(b[start-lengthBytes:], uint32(len(b)-start))
}

// AppendOutboxValue appends the value of a record of TableOutbox that has the given content.
func AppendOutboxValue(b, key, content []byte) []byte {
	if !IsParcelKey(key) {
		return append(b, content...)
	}
	if n := len(content); n > 0 && n <= math.MaxUint8 { // a lone message is not worth the search, and becomes one literal
		const literalTag = 60 << 2 // one byte with the length follows
		return append(append(binary.AppendUvarint(b, uint64(n)), literalTag, byte(n-1)), content...)
	}
	b = slices.Grow(b, s2.MaxEncodedLen(len(content)))
	return b[:len(b)+len(s2.EncodeSnappy(b[len(b):cap(b)], content))]
}

// OutboxContent is the reverse of AppendOutboxValue. It checks the key, and does not retain value.
func OutboxContent(key, value []byte) ([]byte, error) {
	if len(key) != 1+4+8 || key[0] != TableOutbox {
		return nil, ErrKey
	}
	if !IsParcelKey(key) {
		return slices.Clone(value), nil
	}
	if n, err := s2.DecodedLen(value); err != nil || n > maxParcelBytes {
		return nil, errParcel
	}
	return s2.Decode(nil, value)
}

// ParseOutbox returns the messages in a record of TableOutbox. It does not retain value.
func ParseOutbox(key, value []byte) ([]Outgoing, error) {
	content, err := OutboxContent(key, value)
	if err != nil {
		return nil, err
	}
	return AppendOutgoing(nil, key, content)
}

// AppendOutgoing appends the messages in the content of a record to a list. They refer to the memory of content.
func AppendOutgoing(list []Outgoing, key, content []byte) ([]Outgoing, error) {
	if !IsParcelKey(key) {
		return append(list, Outgoing{binary.BigEndian.Uint32(key[1:]), ParcelNumber(key), content}), nil
	}
	for len(content) > 0 {
		to, n := binary.Uvarint(content)
		if n <= 0 || to > Carryover {
			return list, errParcel
		}
		offset, m := binary.Varint(content[n:])
		if m <= 0 || len(content) < n+m+lengthBytes {
			return list, errParcel
		}
		length, rest := binary.BigEndian.Uint32(content[n+m:]), content[n+m+lengthBytes:]
		if uint64(length) > uint64(len(rest)) {
			return list, errParcel
		}
		list = append(list, Outgoing{uint32(to), ParcelNumber(key) + uint64(offset), rest[:length:length]})
		content = rest[length:]
	}
	return list, nil
}

// AppendTakenKey appends the key of a record with only the number that has been accepted from the given shard.
func AppendTakenKey(b []byte, from uint32) []byte {
	return binary.BigEndian.AppendUint32(append(b, TableTaken), from)
}

// AppendTakenBlockKey appends the key of the record for the block of the given shard.
func AppendTakenBlockKey(b []byte, from uint32) []byte {
	return binary.BigEndian.AppendUint16(append(b, TableTaken), uint16(from/TakenBlock))
}

// AppendTaken appends an accepted number to the value of its block's record.
func AppendTaken(b []byte, from uint32, highest uint64) []byte {
	return binary.BigEndian.AppendUint64(append(b, byte(from%TakenBlock)), highest)
}

// IsTakenBlockKey reports whether a key of TableTaken belongs to a block.
func IsTakenBlockKey(key []byte) bool { return len(key) == 1+2 }

// Taken has the highest numbers that a shard has accepted, by sending shard.
type Taken map[uint32]uint64

// Add adds the numbers in a record of TableTaken to t, unless t has higher ones. It returns false if the record is malformed.
func (t Taken) Add(key, value []byte) bool {
	raise := func(from uint32, number []byte) { t[from] = max(t[from], binary.BigEndian.Uint64(number)) }
	if len(key) == 1+4 && len(value) == 8 {
		raise(binary.BigEndian.Uint32(key[1:]), value)
		return true
	}
	if !IsTakenBlockKey(key) || len(value)%takenBytes != 0 {
		return false
	}
	first := uint32(binary.BigEndian.Uint16(key[1:])) * TakenBlock
	for ; len(value) > 0; value = value[takenBytes:] {
		raise(first+uint32(value[0]), value[1:])
	}
	return true
}

// Arrivals finds out which messages of outboxes have arrived. Their records can stay until the sender's next commit, which
// an idle shard never makes. Arrivals reads the accepted numbers of each receiving shard once, in one scan.
type Arrivals struct {
	Store storage.Reader
	taken map[uint32]Taken // by receiving shard
}

// Has reports whether a message in the outbox of the given shard has been accepted. It returns the store's error.
func (a *Arrivals) Has(ctx context.Context, outbox uint32, m Outgoing) (bool, error) {
	to, from := m.Ends(outbox)
	highest, err := a.Accepted(ctx, to, from)
	return m.Number <= highest, err
}

// Accepted returns the highest number that a shard has accepted from another. It fails if the store does.
func (a *Arrivals) Accepted(ctx context.Context, to, from uint32) (uint64, error) {
	if taken, ok := a.taken[to]; ok {
		return taken[from], nil
	}
	taken := make(Taken)
	err := a.Store.Scan(ctx, to, []byte{TableTaken}, []byte{TableTaken + 1}, func(key, value []byte) bool {
		taken.Add(key, value) // a malformed record accepts nothing
		return true
	})
	if err != nil {
		return 0, err
	}
	if a.taken == nil {
		a.taken = make(map[uint32]Taken)
	}
	a.taken[to] = taken
	return taken[from], nil
}
