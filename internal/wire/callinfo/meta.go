package callinfo

import (
	"iter"
	"strings"
	"unicode/utf8"

	"github.com/quern-io/quern/failure"
)

const (
	// MaxMetaBytes is the maximum total length of the names and values in a call's metadata.
	MaxMetaBytes = 8 << 10
	// MaxMetaEntries is the maximum number of entries in a call's metadata.
	MaxMetaEntries = 64
)

// Meta is the metadata of a call. It holds the name and the value of each entry, ordered by name.
// Each name and each value is preceded by its length in two bytes. Equal metadata is therefore
// always represented by equal strings.
type Meta string

// lengthBytes is the size of the length that precedes a name or a value.
const lengthBytes = 2

// All returns the entries in the order of their names.
func (m Meta) All() iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for rest := m; rest != ""; {
			var name, value string
			name, rest = rest.cut()
			if value, rest = rest.cut(); !yield(name, value) {
				return
			}
		}
	}
}

func (m Meta) cut() (text string, rest Meta) {
	end := lengthBytes + int(m[0])<<8 + int(m[1])
	return string(m[lengthBytes:end]), m[end:]
}

// Get returns the value of an entry, or an empty string if there is none. Names are not
// case-sensitive.
func (m Meta) Get(name string) string {
	for known, value := range m.All() {
		if strings.EqualFold(known, name) {
			return value
		}
	}
	return ""
}

// with returns a copy of m in which the entry with the given name has the given value.
func (m Meta) with(name, value string, maxBytes, maxEntries int) (Meta, *failure.Error) {
	if name == "" || strings.ContainsFunc(name, func(r rune) bool { return !nameRune(r) }) {
		return "", failure.New(failure.InvalidField, `invalid metadata name %.100q: a name must consist of ASCII letters, digits, "-", "_" and "."`, name)
	}
	if !utf8.ValidString(value) {
		return "", failure.New(failure.InvalidField, "the value of the metadata %.100q is not valid UTF-8", name)
	}
	name = strings.ToLower(name)
	from, to, entries, size := 0, 0, 1, len(name)+len(value) // the new entry replaces m[from:to]
	for known, old := range m.All() {
		length := 2*lengthBytes + len(known) + len(old)
		if known < name {
			from += length
		}
		if known <= name {
			to += length
		}
		if known != name {
			entries, size = entries+1, size+len(known)+len(old)
		}
	}
	switch {
	case size > maxBytes:
		return "", failure.New(failure.Limit, "the metadata is too large: %d bytes with the entry %.100q, limit %d", size, name, maxBytes)
	case entries > maxEntries:
		return "", errManyEntries(maxEntries)
	}
	nameLength := [lengthBytes]byte{byte(len(name) >> 8), byte(len(name))}
	valueLength := [lengthBytes]byte{byte(len(value) >> 8), byte(len(value))}
	return m[:from] + Meta(nameLength[:]) + Meta(name) + Meta(valueLength[:]) + Meta(value) + m[to:], nil
}

func errManyEntries(limit int) *failure.Error {
	return failure.New(failure.Limit, "the metadata has too many entries: limit %d", limit)
}

func nameRune(r rune) bool {
	return ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') || ('0' <= r && r <= '9') || r == '-' || r == '_' || r == '.'
}
