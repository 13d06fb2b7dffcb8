package access

import (
	"cmp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// verb is the first word of a right.
type verb uint8

const (
	undeclared verb = iota // denied to everyone
	anything               // allowed for everyone
	known                  // allowed for any user with at least one right
	read
	write
	operate
	measure
)

var verbs = map[string]verb{"read": read, "write": write, "operate": operate, "metrics": measure}

// right is the permission that one item of a request requires. Only rights with the verb read or
// write have a kind and a key.
type right struct {
	verb      verb
	kind, key string
	all       bool // the field key is a prefix, and the right covers all keys with that prefix
	receipt   bool // any right with the same verb will do; see Need.isForReceipt
}

// String returns the right as a line of the access file, with quotes if YAML requires them. The console
// recognizes a denied read by that syntax.
func (r right) String() string {
	switch r.verb {
	case operate:
		return "operate"
	case measure:
		return "metrics"
	case read, write:
		word := "read "
		if r.verb == write {
			word = "write "
		}
		if r.kind == anyKind { // no right covers a prefix in all kinds
			return word + anyKind
		}
		line := word + r.kind + " " + r.key
		if r.all {
			line += "*"
		}
		if !r.all && plain(r.kind) && plain(r.key) {
			return line
		}
		quoted, err := yaml.Marshal(line)
		if err != nil {
			return line
		}
		return strings.TrimSuffix(string(quoted), "\n")
	default:
		return "any right"
	}
}

// plain reports whether a word certainly needs no quotes in YAML. Such words can skip the YAML
// encoder, which keeps a flood of denied requests cheap.
func plain(word string) bool {
	for i, c := range []byte(word) {
		switch {
		case c >= '0' && c <= '9', c|0x20 >= 'a' && c|0x20 <= 'z', strings.IndexByte("-_./{}", c) >= 0, c == ':' && i < len(word)-1:
		default:
			return false
		}
	}
	return word != ""
}

// pattern is the text after the verb in a line of the access file, without any trailing asterisk.
// A pattern is a kind followed by a key, or a prefix of such a text.
type pattern struct {
	text   string
	prefix bool
}

// patterns is a sorted list in which no pattern covers another.
type patterns []pattern

// compile sorts patterns and removes those that other patterns cover.
func compile(all patterns) patterns {
	slices.SortFunc(all, func(a, b pattern) int {
		if c := cmp.Compare(a.text, b.text); c != 0 || a.prefix == b.prefix {
			return c
		}
		if a.prefix { // sort a prefix pattern before the exact pattern with the same text, because the prefix pattern covers the exact one
			return -1
		}
		return 1
	})
	out := all[:0]
	for _, p := range all {
		if n := len(out); n > 0 && (out[n-1] == p || (out[n-1].prefix && strings.HasPrefix(p.text, out[n-1].text))) {
			continue
		}
		out = append(out, p)
	}
	return slices.Clip(out)
}

// within returns the patterns that apply to one kind, with the kind's name removed.
// p.within(kind).cover("", key, all) is equivalent to p.cover(kind, key, all).
func (p patterns) within(kind string) patterns {
	var out patterns
	for _, one := range p {
		if one.prefix && len(one.text) <= len(kind) && strings.HasPrefix(kind, one.text) {
			return patterns{{prefix: true}}
		}
		if text, ok := strings.CutPrefix(one.text, kind); ok && strings.HasPrefix(text, " ") {
			out = append(out, pattern{text, one.prefix})
		}
	}
	return out
}

// cover reports whether one of the patterns covers a key. If the bool argument is true, the key is
// a prefix, and the pattern must cover every key with that prefix.
//
// Only one pattern can match: the last pattern that sorts at or before the key. The reason is that
// no other pattern sorts between a prefix pattern and the strings that the prefix pattern covers.
func (p patterns) cover(kind, key string, all bool) bool {
	if len(p) <= 4 { // for so few patterns, a binary search would be slower
		for i := range p {
			if one := &p[i]; (one.prefix && beginsLine(one.text, kind, key)) ||
				(!one.prefix && !all && len(one.text) == len(kind)+1+len(key) && beginsLine(one.text, kind, key)) {
				return true
			}
		}
		return false
	}
	low, high := 0, len(p)
	for low < high {
		middle := (low + high) / 2
		if compareLine(p[middle].text, kind, key) <= 0 {
			low = middle + 1
		} else {
			high = middle
		}
	}
	if low == 0 {
		return false
	}
	last := &p[low-1]
	if !last.prefix {
		return !all && compareLine(last.text, kind, key) == 0
	}
	return beginsLine(last.text, kind, key)
}

// compareLine compares text with kind + " " + key.
func compareLine(text, kind, key string) int {
	n := min(len(text), len(kind))
	if c := strings.Compare(text[:n], kind[:n]); c != 0 {
		return c
	}
	switch {
	case len(text) <= len(kind):
		return -1
	case text[n] != ' ':
		return cmp.Compare(text[n], ' ')
	default:
		return strings.Compare(text[n+1:], key)
	}
}

// beginsLine reports whether text is a prefix of kind + " " + key.
func beginsLine(text, kind, key string) bool {
	if len(text) <= len(kind) {
		return strings.HasPrefix(kind, text)
	}
	return strings.HasPrefix(text, kind) && text[len(kind)] == ' ' && strings.HasPrefix(key, text[len(kind)+1:])
}
