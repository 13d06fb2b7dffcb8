package keyfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// errIncomplete means that an object continues beyond the buffered input.
var errIncomplete = errors.New("keyfile: incomplete object")

// members holds the raw JSON of each member that a line can have. The field for an absent member
// is nil.
type members struct {
	export, epoch, time, keys                   []byte
	kind, key, answers, guards, messages        []byte
	value, text, base64, version, expires       []byte
	permits, holders, queue                     []byte
	state, stateBase64, stateType, stateVersion []byte
	collections, part, more, changed            []byte
}

func (m *members) named(name []byte) *[]byte {
	switch string(name) {
	case "quern_export":
		return &m.export
	case "epoch":
		return &m.epoch
	case "time":
		return &m.time
	case "keys":
		return &m.keys
	case "kind":
		return &m.kind
	case "key":
		return &m.key
	case "answers":
		return &m.answers
	case "guards":
		return &m.guards
	case "messages":
		return &m.messages
	case "value":
		return &m.value
	case "text":
		return &m.text
	case "base64":
		return &m.base64
	case "version":
		return &m.version
	case "expires_at":
		return &m.expires
	case "permits":
		return &m.permits
	case "holders":
		return &m.holders
	case "queue":
		return &m.queue
	case "state":
		return &m.state
	case "state_base64":
		return &m.stateBase64
	case "state_type":
		return &m.stateType
	case "state_version":
		return &m.stateVersion
	case "collections":
		return &m.collections
	case "part":
		return &m.part
	case "more":
		return &m.more
	case "changed":
		return &m.changed
	default:
		return nil
	}
}

// scan reads the object at the start of b and returns its length.
func (m *members) scan(b []byte) (n int, err error) {
	*m = members{}
	s := scanner{b: b, at: 1}
	if b[0] != '{' {
		return 0, fmt.Errorf("found %s, want {", excerpt(b))
	}
	for first := true; ; first = false {
		if c := s.next(); c == '}' {
			return s.at + 1, nil
		} else if !first {
			if c != ',' {
				return 0, s.expected(", or }")
			}
			s.at++
		}
		if s.next() != '"' {
			return 0, s.expected("a name in quotes")
		}
		name, err := s.value()
		if err != nil {
			return 0, err
		}
		if s.next() != ':' {
			return 0, s.expected(": after " + excerpt(name))
		}
		s.at++
		s.next()
		value, err := s.value()
		if err != nil {
			return 0, err
		}
		to := m.named(name[1 : len(name)-1])
		switch {
		case to == nil:
			return 0, fmt.Errorf("unknown field %.40s", name)
		case *to != nil:
			return 0, fmt.Errorf("duplicate field %s", name)
		}
		*to = value
	}
}

// scanner splits JSON into values, and validates only as much as the splitting requires. With encoding/json,
// reading a file takes two to three times as long, and a member that is given twice goes unnoticed.
type scanner struct {
	b  []byte
	at int
}

// next skips white space, including the Unicode variants, and returns the next byte, or 0 at the
// end.
func (s *scanner) next() byte {
	s.at += space(s.b[s.at:])
	if s.at == len(s.b) {
		return 0
	}
	return s.b[s.at]
}

// space returns the length of the white space at the start of b.
func space(b []byte) (n int) {
	for n < len(b) {
		switch c := b[n]; {
		case c == ' ' || (c >= '\t' && c <= '\r'):
			n++
		case c < utf8.RuneSelf:
			return n
		default:
			r, size := utf8.DecodeRune(b[n:])
			if !unicode.IsSpace(r) && r != '\ufeff' && r != '\u200b' {
				return n
			}
			n += size
		}
	}
	return n
}

// expected returns the syntax error for input that is not what was expected.
func (s *scanner) expected(what string) error {
	if !utf8.FullRune(s.b[s.at:]) { // the buffer ends here, possibly in the middle of a white space character
		return errIncomplete
	}
	return fmt.Errorf("found %s, want %s", excerpt(s.b[s.at:]), what)
}

// excerpt returns the start of b, for an error message.
func excerpt(b []byte) string {
	const most = 20
	if len(b) > most {
		return string(bytes.ToValidUTF8(b[:most], nil)) + "…"
	}
	return string(b)
}

// value consumes and returns the value at the current position.
func (s *scanner) value() ([]byte, error) {
	begin, depth := s.at, 0
	for s.at < len(s.b) {
		switch c := s.b[s.at]; c {
		case '"':
			if err := s.text(); err != nil {
				return nil, err
			}
		case '{', '[':
			depth++
			s.at++
		case '}', ']':
			depth--
			if depth < 0 {
				return nil, s.expected("a value")
			}
			s.at++
		case ',', ':', ' ', '\t', '\r', '\n':
			if depth == 0 {
				return nil, s.expected("a value")
			}
			s.at++
			continue
		default:
			if depth > 0 {
				s.at++
				continue
			}
			for s.at < len(s.b) && bytes.IndexByte([]byte(",}] \t\r\n\xc2\xe2\xe3\xef"), s.b[s.at]) < 0 {
				s.at++
			}
			switch s.at {
			case len(s.b):
				return nil, errIncomplete
			case begin:
				return nil, s.expected("a value")
			}
			return s.b[begin:s.at], nil
		}
		if depth == 0 {
			return s.b[begin:s.at], nil
		}
	}
	return nil, errIncomplete
}

// text skips a quoted string.
func (s *scanner) text() error {
	for i := s.at + 1; i < len(s.b); i++ {
		switch c := s.b[i]; {
		case c == '"':
			s.at = i + 1
			return nil
		case c == '\\':
			i++
		case c < ' ':
			return fmt.Errorf("the string %s contains a line break or another control character", excerpt(s.b[s.at:]))
		}
	}
	return errIncomplete
}

// unquote decodes a JSON string.
func unquote(value []byte) (string, error) {
	if isNull(value) {
		return "", nil
	}
	if value[0] != '"' {
		return "", fmt.Errorf("%s is not a quoted string", excerpt(value))
	}
	if bytes.IndexByte(value, '\\') < 0 {
		return string(value[1 : len(value)-1]), nil
	}
	var text string
	if err := json.Unmarshal(value, &text); err != nil {
		return "", fmt.Errorf("%s: %w", excerpt(value), err)
	}
	if strings.ContainsRune(text, utf8.RuneError) {
		return text, checkSurrogates(value)
	}
	return text, nil
}
