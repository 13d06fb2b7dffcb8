package kind

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/jsonvalue"
)

// The keys of entries are encoded so that comparing the bytes gives the same order as comparing
// the keys field by field. An integer takes 8 bytes, big-endian, and a signed integer has its
// highest bit inverted. A string that is the last field is stored as it is. In any other string,
// each 0x00 is followed by 0xff, and the string ends with 0x00 0x01. The key of a feed's entry is
// its sequence number, encoded as an unsigned integer.

// KeyType lists the fields of a table's key, separated by commas, such as "int,string". The width
// of an integer is not part of the type.
type KeyType string

// The types of the fields of a key.
const (
	KeyInt    = "int"
	KeyUint   = "uint"
	KeyString = "string"
)

// KeyEnd is greater than every key that can be stored. It must not be modified.
var KeyEnd = bytes.Repeat([]byte{0xff}, MaxEntryKey+1)

// ErrEntryKey means that the bytes of a key cannot be decoded as the collection's key type.
var ErrEntryKey = errors.New("the key is malformed")

const signBit = 1 << 63

// AppendKeyUint appends an unsigned field of a key.
func AppendKeyUint(b []byte, v uint64) []byte { return binary.BigEndian.AppendUint64(b, v) }

// AppendKeyInt appends a signed field of a key.
func AppendKeyInt(b []byte, v int64) []byte { return AppendKeyUint(b, uint64(v)^signBit) }

// AppendKeyString appends a string field of a key. The argument "last" reports whether the string
// is the key's last field.
func AppendKeyString(b []byte, s string, last bool) []byte {
	if last {
		return append(b, s...)
	}
	for {
		before, after, found := strings.Cut(s, "\x00")
		if b = append(b, before...); !found {
			return append(b, 0, 1)
		}
		b, s = append(b, 0, 0xff), after
	}
}

// CutKeyUint splits b into the unsigned field at its start and the rest.
func CutKeyUint(b []byte) (v uint64, rest []byte, ok bool) {
	if len(b) < 8 {
		return 0, nil, false
	}
	return binary.BigEndian.Uint64(b), b[8:], true
}

// CutKeyInt splits b into the signed field at its start and the rest.
func CutKeyInt(b []byte) (v int64, rest []byte, ok bool) {
	u, rest, ok := CutKeyUint(b)
	return int64(u ^ signBit), rest, ok
}

// CutKeyString splits b into the string field at its start and the rest.
func CutKeyString(b []byte, last bool) (s string, rest []byte, ok bool) {
	if last {
		return string(b), nil, true
	}
	for {
		at := bytes.IndexByte(b, 0)
		switch {
		case at < 0 || at+1 == len(b):
			return "", nil, false
		case b[at+1] == 1:
			return s + string(b[:at]), b[at+2:], true
		case b[at+1] != 0xff:
			return "", nil, false
		}
		s, b = s+string(b[:at+1]), b[at+2:]
	}
}

// fields returns the types of the key's fields. The key of a feed has one unsigned field.
func (t KeyType) fields() []string {
	if t == "" {
		return []string{KeyUint}
	}
	return strings.Split(string(t), ",")
}

// ToJSON returns an encoded key as JSON: a number or a string if the key has one field, and an
// array of numbers and strings otherwise. It returns [ErrEntryKey] if the key is malformed.
func (t KeyType) ToJSON(key []byte) ([]byte, error) {
	fields := t.fields()
	values := make([]any, len(fields))
	for i, field := range fields {
		var ok bool
		switch field {
		case KeyInt:
			values[i], key, ok = CutKeyInt(key)
		case KeyUint:
			values[i], key, ok = CutKeyUint(key)
		case KeyString:
			var s string
			s, key, ok = CutKeyString(key, i == len(fields)-1)
			values[i], ok = s, ok && utf8.ValidString(s)
		}
		if !ok {
			return nil, ErrEntryKey
		}
	}
	if len(key) > 0 {
		return nil, ErrEntryKey
	}
	var whole any = values
	if len(values) == 1 {
		whole = values[0]
	}
	var text bytes.Buffer
	out := json.NewEncoder(&text)
	out.SetEscapeHTML(false)
	err := out.Encode(whole)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}

// FromJSON is the inverse of [KeyType.ToJSON]. It rejects a key that is longer than [MaxEntryKey].
func (t KeyType) FromJSON(text []byte) (key []byte, err error) {
	fields, values := t.fields(), []json.RawMessage{bytes.TrimSpace(text)}
	if len(fields) > 1 {
		if values = nil; json.Unmarshal(text, &values) != nil || len(values) != len(fields) {
			return nil, fmt.Errorf("the key %.100s is not an array of %d fields (%s)", text, len(fields), t)
		}
	}
	key = []byte{}
	for i, field := range fields {
		var ok bool
		if key, ok = appendKeyJSON(key, field, values[i], i == len(fields)-1); !ok {
			return nil, fmt.Errorf("the key field %.100s is not a valid %s", values[i], field)
		}
	}
	if len(key) > MaxEntryKey {
		return nil, fmt.Errorf("the key is too long: %d bytes, limit %d", len(key), MaxEntryKey)
	}
	return key, nil
}

// appendKeyJSON appends one field of a key, and reports whether value has the field's type.
func appendKeyJSON(b []byte, field string, value []byte, last bool) ([]byte, bool) {
	switch field {
	case KeyInt:
		v, err := strconv.ParseInt(jsonvalue.Integer(string(value)), 10, 64)
		return AppendKeyInt(b, v), err == nil
	case KeyUint:
		v, err := strconv.ParseUint(jsonvalue.Integer(string(value)), 10, 64)
		return AppendKeyUint(b, v), err == nil
	case KeyString:
		var s *string
		if !utf8.Valid(value) || json.Unmarshal(value, &s) != nil || s == nil {
			return nil, false
		}
		return AppendKeyString(b, *s, last), true
	default:
		return nil, false
	}
}
