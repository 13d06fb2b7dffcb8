package plan

import (
	"bytes"
	"encoding/json"
	"unicode/utf8"
)

// This file splits JSON text without decoding it. The functions do not panic on invalid text, but
// their results are then meaningless.

func isSpace(c byte) bool { return c <= ' ' && (c == ' ' || c == '\n' || c == '\t' || c == '\r') }

func skipSpace(b []byte, i int) int {
	for i < len(b) && isSpace(b[i]) {
		i++
	}
	return i
}

// stringEnd returns the index after the string that starts at i.
func stringEnd(b []byte, i int) int {
	for i++; i < len(b); i++ {
		n := bytes.IndexByte(b[i:], '"')
		if n < 0 {
			break
		}
		backslashes := 0
		for backslashes < n && b[i+n-1-backslashes] == '\\' {
			backslashes++
		}
		i += n
		if backslashes%2 == 0 {
			return i + 1
		}
	}
	return len(b)
}

// valueEnd returns the index after the value that starts at i, and the depth of its nesting.
func valueEnd(b []byte, i int) (end, deepest int) {
	for depth := 0; i < len(b); {
		switch c := b[i]; {
		case '0' <= c && c <= '9': // the most frequent case
		case depth == 0 && (c == ',' || c == '}' || c == ']' || isSpace(c)):
			return i, deepest
		case c == '"':
			i = stringEnd(b, i) - 1
		case c == '{' || c == '[':
			depth++
			deepest = max(deepest, depth)
		case c == '}' || c == ']':
			depth--
		}
		i++
	}
	return len(b), deepest
}

func depthOf(b []byte) int {
	_, depth := valueEnd(b, skipSpace(b, 0))
	return depth
}

// ValidJSON reports whether b is valid JSON in UTF-8 and is shallow enough to be embedded in other
// JSON.
func ValidJSON(b []byte) bool { return json.Valid(b) && utf8.Valid(b) && depthOf(b) <= maxDepth }

// pair is a member of a JSON object. The pair's slices point into the object's text.
type pair struct {
	name          string
	quoted, value []byte
}

// splitObject returns the members of an object, or nil if b is not an object.
func splitObject(b []byte) (all []pair) {
	if !bytes.HasPrefix(b, []byte("{")) {
		return nil
	}
	for i := skipSpace(b, 1); i < len(b) && b[i] == '"'; {
		if all == nil {
			all = make([]pair, 0, 4)
		}
		end := stringEnd(b, i)
		m := pair{quoted: b[i:end]}
		m.name = unquoteName(m.quoted)
		start := skipSpace(b, min(skipSpace(b, end)+1, len(b)))
		end, _ = valueEnd(b, start)
		m.value = b[start:end]
		all, i = append(all, m), skipSpace(b, skipSpace(b, end)+1)
	}
	return all
}

func unquoteName(quoted []byte) string {
	if bytes.IndexByte(quoted, '\\') >= 0 {
		var name string
		if json.Unmarshal(quoted, &name) == nil {
			return name
		}
	}
	return string(bytes.Trim(quoted, `"`))
}

// splitArray returns the elements of an array, or nil if b is not an array.
func splitArray(b []byte) (all [][]byte) {
	if !bytes.HasPrefix(b, []byte("[")) {
		return nil
	}
	for i := skipSpace(b, 1); i < len(b) && b[i] != ']'; {
		end, _ := valueEnd(b, i)
		all, i = append(all, b[i:end]), skipSpace(b, skipSpace(b, end)+1)
	}
	return all
}

func appendObject(b []byte, all []pair) []byte {
	b = append(b, '{')
	for _, m := range all {
		b = append(append(append(append(b, m.quoted...), ':'), m.value...), ',')
	}
	return closeWith(b, '}')
}
