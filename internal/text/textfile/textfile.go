// Package textfile reads text that is in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it.
// It never guesses an encoding.
package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const utf8Mark = "\ufeff"

var (
	errNUL   = errors.New("the text has NUL bytes, like UTF-32 or UTF-16 without a byte order mark: save it in UTF-8")
	errUTF16 = errors.New("the text is marked as UTF-16, but has an invalid sequence or U+FFFD: save it in UTF-8")
)

// UTF8 returns text as valid UTF-8 without a byte order mark, or an error that says why it cannot. Line endings
// are not changed, and text that is already UTF-8 is not copied.
func UTF8(text []byte) (_ []byte, err error) {
	if isUTF16(text) {
		if text, _, err = transform.Bytes(fromUTF16(), text); err != nil {
			return nil, err
		}
	}
	text = bytes.TrimPrefix(text, []byte(utf8Mark))
	switch {
	case bytes.IndexByte(text, 0) >= 0:
		return nil, errNUL
	case !utf8.Valid(text):
		return nil, invalidByte(text)
	default:
		return text, nil
	}
}

// invalidByte describes the first byte of text that is not UTF-8. There must be one.
func invalidByte(text []byte) error {
	for at := 0; ; {
		r, size := utf8.DecodeRune(text[at:])
		if r == utf8.RuneError && size == 1 {
			line := 1 + bytes.Count(text[:at], []byte("\n"))
			return fmt.Errorf("line %d: byte 0x%02x is not UTF-8: save the text in UTF-8", line, text[at])
		}
		at += size
	}
}

// NewReader is like [UTF8] for a stream, but looks for NUL bytes only at its start. The caller must refuse
// invalid UTF-8.
func NewReader(in io.Reader) (io.Reader, error) {
	text := bufio.NewReader(in)
	head, err := text.Peek(4)
	if isUTF16(head) {
		text = bufio.NewReader(transform.NewReader(text, fromUTF16()))
		head, err = text.Peek(4)
	}
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case bytes.IndexByte(head, 0) >= 0:
		return nil, errNUL
	case bytes.HasPrefix(head, []byte(utf8Mark)):
		_, _ = text.Discard(len(utf8Mark)) // the bytes are in the buffer
	}
	return text, nil
}

// isUTF16 reports whether text begins with a mark of UTF-16. So does UTF-32LE, which then decodes to NULs.
func isUTF16(text []byte) bool {
	return bytes.HasPrefix(text, []byte("\xff\xfe")) || bytes.HasPrefix(text, []byte("\xfe\xff"))
}

// fromUTF16 returns a decoder for UTF-16 with a byte order mark.
func fromUTF16() transform.Transformer { return lossless{unicode.BOMOverride(transform.Nop)} }

// lossless fails if a decoder writes U+FFFD, with which it silently replaces invalid input.
type lossless struct{ transform.Transformer }

// Transform implements transform.Transformer.
func (l lossless) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	written, read, err = l.Transformer.Transform(dst, src, atEOF)
	if at := bytes.Index(dst[:written], []byte("\ufffd")); at >= 0 {
		return at, read, errUTF16
	}
	return written, read, err
}
