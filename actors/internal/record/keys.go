package record

import (
	"encoding/binary"
	"errors"
	"slices"
)

// The tables of a shard. Each constant is the first byte of the keys in its table.
const (
	TableState = 's'
	TableDedup = 'o'
	TableTimer = 't'
	TableGuard = 'g'
	TableMail  = 'm'
	// TableDecisions has one record, whose key is only this byte.
	TableDecisions = 'd'

	// TableOutbox, TableTaken and TablePause are adjacent so that one scan reads all three tables.
	TableOutbox = 'x'
	TableTaken  = 'y'
	TablePause  = 'z'
)

// ErrKey reports a key that does not have the layout of its table.
var ErrKey = errors.New("actors: malformed record key")

func appendName(b []byte, name string) []byte {
	b = binary.AppendUvarint(b, uint64(len(name)))
	return append(b, name...)
}

// CutName splits b into the length-prefixed name at its start and the rest. It returns false if
// b does not start with a complete name.
func CutName(b []byte) (name, rest []byte, ok bool) {
	n, width := binary.Uvarint(b)
	if width <= 0 || n > uint64(len(b)-width) {
		return nil, nil, false
	}
	return b[width:][:n], b[width:][n:], true
}

// AppendKindPrefix appends the prefix that all keys of a kind share in a table. The table must be
// TableState, TableDedup, TableGuard or TableMail.
func AppendKindPrefix(b []byte, table byte, kind string) []byte {
	return appendName(append(b, table), kind)
}

// AppendStateKey appends the key of a grain's state.
func AppendStateKey(b []byte, kind, key string) []byte {
	return append(appendName(append(b, TableState), kind), key...)
}

// StateKeys builds the keys of many states in one buffer, which saves an allocation per key.
type StateKeys struct {
	Keys  [][]byte
	arena []byte
}

// NewStateKeys returns an empty list with capacity for n keys of typical length.
func NewStateKeys(n int) StateKeys {
	const typicalKeyBytes = 32
	return StateKeys{make([][]byte, 0, n), make([]byte, 0, typicalKeyBytes*n)}
}

// Add appends the key of a grain's state to k.Keys.
func (k *StateKeys) Add(kind, key string) {
	start := len(k.arena)
	k.arena = AppendStateKey(k.arena, kind, key)
	k.Keys = append(k.Keys, k.arena[start:len(k.arena):len(k.arena)])
}

// AppendGuardKey appends the key of a grain's fencing tokens.
func AppendGuardKey(b []byte, kind, key string) []byte {
	return append(appendName(append(b, TableGuard), kind), key...)
}

// AppendDedupPrefix appends the prefix that the keys of all kept results of a grain share. In a
// record's key, the idempotency key follows this prefix.
func AppendDedupPrefix(b []byte, kind, key string) []byte {
	return appendName(appendName(append(b, TableDedup), kind), key)
}

// TimerKey is a parsed key of the timer table.
type TimerKey struct {
	Due       int64 // in Unix milliseconds
	Class     byte  // TableState, TableDedup or TableMail
	Kind, Key string
}

// AppendTimerKey appends the key of a timer. Timer keys sort by their due time.
func AppendTimerKey(b []byte, due int64, class byte, kind, key string) []byte {
	b = binary.BigEndian.AppendUint64(append(b, TableTimer), uint64(due))
	return append(appendName(append(b, class), kind), key...)
}

// ParseTimerKey parses the key of a timer. It returns [ErrKey] if b is malformed.
func ParseTimerKey(b []byte) (TimerKey, error) {
	const head = 1 + 8 + 1
	if len(b) < head || b[0] != TableTimer {
		return TimerKey{}, ErrKey
	}
	due, class := int64(binary.BigEndian.Uint64(b[1:])), b[9]
	if due < 0 || (class != TableState && class != TableDedup && class != TableMail) {
		return TimerKey{}, ErrKey
	}
	kind, key, ok := CutName(b[head:])
	if !ok {
		return TimerKey{}, ErrKey
	}
	return TimerKey{Due: due, Class: class, Kind: string(kind), Key: string(key)}, nil
}

// AppendMailPrefix appends the prefix that the keys of all messages in a grain's inbox share.
func AppendMailPrefix(b []byte, kind, key string) []byte {
	return appendName(appendName(append(b, TableMail), kind), key)
}

// AppendMailKey appends the key of a message in a grain's inbox.
func AppendMailKey(b []byte, kind, key string, number uint64) []byte {
	return binary.BigEndian.AppendUint64(AppendMailPrefix(b, kind, key), number)
}

// ParseMailKey returns the grain that a key of TableMail belongs to. It returns false if the key
// is malformed.
func ParseMailKey(b []byte) (kind, key string, ok bool) {
	kindName, rest, ok := CutName(b[1:])
	if !ok {
		return "", "", false
	}
	keyName, number, ok := CutName(rest)
	if !ok || len(number) != 8 {
		return "", "", false
	}
	return string(kindName), string(keyName), true
}

// PrefixEnd returns the lowest key that is greater than every key with the given prefix, or nil
// if there is no such key.
func PrefixEnd(prefix []byte) []byte {
	end := append([]byte(nil), prefix...)
	for i := range slices.Backward(end) {
		if end[i] != 0xff {
			end[i]++
			return end[:i+1]
		}
	}
	return nil
}
