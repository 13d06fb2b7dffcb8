// Package textfile reads text in the encodings that editors, spreadsheets and shells on other
// systems produce.
package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"
)

// encodings lists the supported encodings. The encoding is detected from the start of a text. As
// in YAML and JSON, the text must start with either a byte-order mark or an ASCII character (YAML
// 1.2.2 §5.2, RFC 4627 §3). The first match wins.
var encodings = []struct {
	name   string
	mark   string
	begins func(b []byte) bool // reports whether the first 4 bytes encode ASCII
	encoding.Encoding
}{
	{"UTF-32", "\x00\x00\xfe\xff", func(b []byte) bool { return b[0]|b[1]|b[2] == 0 }, utf32.UTF32(utf32.BigEndian, utf32.IgnoreBOM)},
	{"UTF-32", "\xff\xfe\x00\x00", func(b []byte) bool { return b[1]|b[2]|b[3] == 0 }, utf32.UTF32(utf32.LittleEndian, utf32.IgnoreBOM)},
	{"UTF-16", "\xfe\xff", func(b []byte) bool { return b[0] == 0 && b[1] != 0 }, unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM)},
	{"UTF-16", "\xff\xfe", func(b []byte) bool { return b[0] != 0 && b[1] == 0 }, unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM)},
	{"UTF-8", "\xef\xbb\xbf", func([]byte) bool { return true }, encoding.Nop},
}

// UTF8 converts text to UTF-8 without a byte-order mark. The text may be in UTF-8, UTF-16 or
// UTF-32, in either byte order. Without a mark, it must begin with an ASCII character other than
// NUL. Line endings are not changed.
//
// Text that is already UTF-8 is not copied. UTF8 returns an error if the text is in none of these
// encodings; for invalid UTF-8, the error includes the line number.
func UTF8(text []byte) ([]byte, error) {
	for _, e := range encodings {
		rest, marked := bytes.CutPrefix(text, []byte(e.mark))
		if !marked && !e.begins(beginning(text)) {
			continue
		}
		if e.Encoding == encoding.Nop {
			return valid(rest)
		}
		return decodeExactly(e.name, e.Encoding, rest)
	}
	return valid(text)
}

func decodeExactly(name string, e encoding.Encoding, text []byte) ([]byte, error) {
	decoded, err := e.NewDecoder().Bytes(text)
	if err != nil {
		return nil, fmt.Errorf("the text is not %s: %w", name, err)
	}
	// The decoder silently replaces invalid input with U+FFFD. Detect such replacements by
	// encoding the result again and comparing the bytes with the input.
	if back, err := e.NewEncoder().Bytes(decoded); err != nil || !bytes.Equal(back, text) {
		return nil, fmt.Errorf("the text starts as %s, but contains invalid sequences", name)
	}
	return decoded, nil
}

// beginning returns the first 4 bytes of text. A shorter text is padded by repeating its first two
// bytes, so that it looks like a longer text in the same encoding.
func beginning(text []byte) []byte {
	switch {
	case len(text) >= 4:
		return text[:4]
	case len(text) >= 2:
		return []byte{text[0], text[1], text[0], text[1]}
	default:
		return []byte("    ")
	}
}

func valid(text []byte) ([]byte, error) {
	if utf8.Valid(text) {
		return text, nil
	}
	for i, line := range bytes.Split(text, []byte("\n")) {
		for rest := line; len(rest) > 0; {
			r, size := utf8.DecodeRune(rest)
			if r == utf8.RuneError && size == 1 {
				return nil, fmt.Errorf("line %d: byte 0x%02x is not UTF-8: save the text in UTF-8", i+1, rest[0])
			}
			rest = rest[size:]
		}
	}
	return text, nil
}

// readerBlock is the number of bytes that a Reader converts at a time.
const readerBlock = 64 << 10

// Reader converts a stream in the same way as the function [UTF8], except that Reader passes
// invalid UTF-8 through unchanged.
type Reader struct {
	in      *bufio.Reader
	begun   bool
	convert func(block []byte) ([]byte, error) // nil for UTF-8
	unit    int                                // the size of a code unit in bytes
	block   []byte                             // input that has not been converted yet
	rest    []byte                             // converted text that has not been returned yet
	err     error
}

// NewReader returns a Reader for text in any of the supported encodings.
func NewReader(in io.Reader) *Reader { return &Reader{in: bufio.NewReaderSize(in, readerBlock)} }

// Read implements io.Reader.
func (r *Reader) Read(b []byte) (n int, err error) {
	if !r.begun {
		r.begin()
	}
	if r.convert == nil {
		return r.in.Read(b)
	}
	for len(r.rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		r.next()
	}
	n = copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// begin detects the encoding and skips the byte-order mark.
func (r *Reader) begin() {
	r.begun = true
	head, _ := r.in.Peek(4) // a later read reports the error
	for _, e := range encodings {
		_, marked := bytes.CutPrefix(head, []byte(e.mark))
		if !marked && !e.begins(beginning(head)) {
			continue
		}
		if marked {
			_, _ = r.in.Discard(len(e.mark))
		}
		if e.Encoding != encoding.Nop {
			r.unit = len(e.mark)
			r.convert = func(block []byte) ([]byte, error) { return decodeExactly(e.name, e.Encoding, block) }
		}
		return
	}
}

// next converts the next block.
func (r *Reader) next() {
	kept := len(r.block)
	r.block = slices.Grow(r.block, readerBlock)[:kept+readerBlock]
	n, err := io.ReadFull(r.in, r.block[kept:])
	r.block = r.block[:kept+n]
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	whole := len(r.block)
	if err == nil { // keep an incomplete character for the next block
		whole -= whole % r.unit
		if r.unit == 2 && r.splits(whole) {
			whole -= r.unit
		}
	}
	r.rest, r.err = r.convert(r.block[:whole])
	if r.err == nil {
		r.err = err
	}
	r.block = r.block[:copy(r.block, r.block[whole:])]
}

// splits reports whether cutting UTF-16 text at the given offset would split a surrogate pair.
func (r *Reader) splits(at int) bool {
	high := func(b byte) bool { return b >= 0xd8 && b <= 0xdb }
	_, err := r.convert(r.block[at-2 : at])
	return err != nil && (high(r.block[at-2]) || high(r.block[at-1]))
}
