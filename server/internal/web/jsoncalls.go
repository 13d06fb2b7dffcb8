package web

import (
	"bytes"
	"encoding/json"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/values/plan"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Package protojson needs about as long for a transaction or a page as the runtime needs to commit or to read it.
// This file therefore reads and writes the usual transaction, which consists of calls with requests in JSON, and writes
// the usual page. It gives the same results as protojson, and leaves everything else to that package, including all errors.

// readCommit reads a request into q, and reports whether it could. If not, the contents of q are undefined.
func readCommit(data []byte, q *quernv1.TransactionServiceCommitRequest) bool {
	q.Reset()
	in := plainJSON{data}
	read := utf8.Valid(data) && in.object(func(name []byte) bool {
		switch string(name) {
		case "key":
			return in.text(&q.Key)
		case "idempotencyKey":
			return in.text(&q.IdempotencyKey) && q.IdempotencyKey != ""
		case "operations":
			return in.list('[', ']', func() bool { return readCall(&in, q) })
		default:
			return false
		}
	})
	in.skipSpace()
	return read && len(in.rest) == 0
}

// readCall adds an operation to q.
func readCall(in *plainJSON, q *quernv1.TransactionServiceCommitRequest) bool {
	m := new(struct { // one allocation for all
		operation quernv1.TransactionOperation
		link      quernv1.TransactionOperation_Call
		call      quernv1.TransactionCall
	})
	q.Operations = append(q.Operations, &m.operation)
	return in.object(func(name []byte) bool {
		m.operation.Operation = &m.link
		m.link.Call = &m.call
		return string(name) == "call" && in.object(func(name []byte) bool {
			switch string(name) {
			case "kind":
				return in.text(&m.call.Kind)
			case "key":
				return in.text(&m.call.Key)
			case "method":
				return in.text(&m.call.Method)
			case "json":
				return in.text(&m.call.Json)
			case "strict":
				in.skipSpace()
				in.rest, m.call.Strict = bytes.CutPrefix(in.rest, []byte("true"))
				return m.call.Strict
			default:
				return false
			}
		})
	})
}

// plainJSON reads JSON that consists of objects, arrays and strings, in which only quotes and backslashes are
// escaped. Each method returns false if it finds anything else.
type plainJSON struct{ rest []byte }

func (in *plainJSON) skipSpace() {
	for len(in.rest) > 0 && (in.rest[0] == ' ' || in.rest[0] == '\n' || in.rest[0] == '\t' || in.rest[0] == '\r') {
		in.rest = in.rest[1:]
	}
}

// take reads a character if it comes next.
func (in *plainJSON) take(c byte) bool {
	in.skipSpace()
	if len(in.rest) == 0 || in.rest[0] != c {
		return false
	}
	in.rest = in.rest[1:]
	return true
}

// list reads a list of one or more items between two brackets.
func (in *plainJSON) list(opening, closing byte, item func() bool) bool {
	if !in.take(opening) {
		return false
	}
	for item() {
		if !in.take(',') {
			return in.take(closing)
		}
	}
	return false
}

// object reads an object without repeated names. The function value must read the value of a member.
func (in *plainJSON) object(value func(name []byte) bool) bool {
	names := make([][]byte, 0, 4)
	return in.list('{', '}', func() bool {
		name, ok := in.quoted()
		if !ok || slices.ContainsFunc(names, func(earlier []byte) bool { return bytes.Equal(earlier, name) }) {
			return false
		}
		names = append(names, name)
		return in.take(':') && value(name)
	})
}

// quoted reads a string, and returns its content. The result may refer to the input.
func (in *plainJSON) quoted() (content []byte, ok bool) {
	if !in.take('"') {
		return nil, false
	}
	b, from := in.rest, 0
	for i := 0; i < len(b) && b[i] >= ' '; i++ {
		switch b[i] {
		case '"':
			in.rest = b[i+1:]
			if content == nil {
				return b[from:i], true
			}
			return append(content, b[from:i]...), true
		case '\\':
			content = append(content, b[from:i]...)
			i++
			from = i
			if i == len(b) || (b[i] != '"' && b[i] != '\\') {
				return nil, false
			}
		}
	}
	return nil, false
}

// text reads a string into a field.
func (in *plainJSON) text(field *string) bool {
	content, ok := in.quoted()
	*field = string(content)
	return ok
}

// raw reads the value of a member, which may be any JSON, into a field. The field then refers to the input.
func (in *plainJSON) raw(field *json.RawMessage) bool {
	in.skipSpace()
	depth, inString := 0, false
	for i := 0; i < len(in.rest); i++ {
		switch c := in.rest[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case depth == 0 && (c == ',' || c == '}'):
			*field = slices.Clip(bytes.TrimRight(in.rest[:i], " \t\r\n"))
			in.rest = in.rest[i:]
			return json.Valid(*field)
		case c == '{' || c == '[':
			depth++
		case c == '}' || c == ']':
			depth--
		}
	}
	return false
}

// writeCommitted returns a reply as marshalJSON would, or nil.
func writeCommitted(a *quernv1.TransactionServiceCommitResponse) []byte {
	const usualResult = 96
	w := replyWriter{text: make([]byte, 0, usualResult*len(a.GetResults()))}
	w.raw(`{"results":[`)
	for i, result := range a.GetResults() {
		call := result.GetCall()
		if call == nil || len(call.GetReply()) > 0 {
			return nil
		}
		if i > 0 {
			w.raw(",")
		}
		w.quoted(`{"call":{"json":`, call.GetJson())
		w.number(`,"reply":"","version":`, call.GetVersion())
		w.quoted(`,"kind":`, call.GetKind())
		w.raw("}}")
	}
	w.raw("]}")
	return w.result()
}

// writeFound is like writeCommitted for a page.
func writeFound(a *quernv1.KeyServiceFindResponse) []byte {
	if a.GetFingerprints() != nil {
		return nil
	}
	size := a.SizeVT()
	w := replyWriter{text: make([]byte, 0, size+size/4+96*len(a.GetGrains()))} // with room for escapes and names
	w.raw(`{"grains":[`)
	for i, g := range a.GetGrains() {
		if len(g.GetBinaryState())+len(g.GetBinaryValue()) > 0 || g.GetLater() != nil {
			return nil
		}
		if i > 0 {
			w.raw(",")
		}
		w.quoted(`{"key":`, g.GetKey())
		w.quoted(`,"value":`, g.GetValue())
		w.quoted(`,"state":`, g.GetState())
		w.quoted(`,"binaryState":"","cursor":`, g.GetCursor())
		w.number(`,"stateVersion":`, g.GetStateVersion())
		w.raw(`,"binaryValue":""}`)
	}
	w.quoted(`],"next":`, a.GetNext())
	w.raw("}")
	return w.result()
}

// replyWriter builds JSON.
type replyWriter struct {
	text []byte
	// unusual is set if a string has a control character or is not UTF-8.
	unusual bool
}

func (w *replyWriter) raw(text string) { w.text = append(w.text, text...) }

// number appends some text, and then a number.
func (w *replyWriter) number(before string, n uint32) {
	w.raw(before)
	w.text = strconv.AppendUint(w.text, uint64(n), 10)
}

// quoted appends some text, and then a string.
func (w *replyWriter) quoted(before, s string) {
	w.raw(before)
	w.raw(`"`)
	for {
		run := plan.Ordinary(s)
		w.raw(s[:run])
		s = s[run:]
		if s == "" {
			break
		}
		r, size := utf8.DecodeRuneInString(s)
		switch {
		case r == '"' || r == '\\':
			w.raw(`\`)
		case size == 1:
			w.unusual = true
		}
		w.raw(s[:size])
		s = s[size:]
	}
	w.raw(`"`)
}

// result returns the JSON, or nil if it is unusual.
func (w *replyWriter) result() []byte {
	if w.unusual {
		return nil
	}
	return w.text
}
