package textfile

import (
	"bytes"
	"encoding/binary"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"
	"unicode/utf8"
)

func inUTF16(order binary.AppendByteOrder, text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

func inUTF32(order binary.AppendByteOrder, text string) string {
	var b []byte
	for _, r := range text {
		b = order.AppendUint32(b, uint32(r))
	}
	return string(b)
}

// streamed is like UTF8, but passes the text to NewReader one byte at a time.
func streamed(text []byte) ([]byte, error) {
	r, err := NewReader(iotest.OneByteReader(bytes.NewReader(text)))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

var readers = map[string]func([]byte) ([]byte, error){"UTF8": UTF8, "NewReader": streamed}

func TestSupportedEncodingsAreTheSameText(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"", "a", "ab", "node: 007\r\n", `{"key":"ä€😀"}`, "#€\n", strings.Repeat("line 😀\n", 1000)} {
		marked := "\ufeff" + text
		for _, saved := range []string{text, marked, inUTF16(binary.LittleEndian, marked), inUTF16(binary.BigEndian, marked)} {
			for name, read := range readers {
				if got, err := read([]byte(saved)); err != nil || string(got) != text {
					t.Errorf("%s(%.40q) = %.40q, %v", name, saved, got, err)
				}
			}
		}
	}
}

func TestCleanTextIsNotCopied(t *testing.T) {
	text := []byte("{\"key\":\"ä\ufffd\"}")
	if got, err := UTF8(text); err != nil || &got[0] != &text[0] {
		t.Errorf("%s, %v", got, err)
	}
	if n := testing.AllocsPerRun(100, func() { _, _ = UTF8(text) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestOtherEncodingsAreErrors(t *testing.T) {
	t.Parallel()
	says := map[string]string{
		"\xff\xfea\x00b":             "marked as UTF-16",
		"\xff\xfea\x00\x00\xd8b\x00": "marked as UTF-16",
		"\xfe\xff\xdc\x00":           "marked as UTF-16",
	}
	for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
		says[inUTF16(order, "a: ä")] = "UTF-16 without a byte order mark"
		says[inUTF32(order, "a: ä")] = "UTF-32"
		says[inUTF32(order, "\ufeffa: ä")] = "UTF-32"
	}
	for text, want := range says {
		for name, read := range readers {
			if got, err := read([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s(%q) = %q, %v", name, text, got, err)
			}
		}
	}
}

func TestInvalidUTF8IsLocated(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"a: \ufffd\nnode: M\xfcller\n": "line 2: byte 0xfc is not UTF-8",
		"\xef\xbb\xbf\xff":             "line 1: byte 0xff",
	} {
		if got, err := UTF8([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}

func FuzzUTF8(f *testing.F) {
	f.Add([]byte("\ufeffa: ä😀\n"))
	f.Add([]byte(inUTF16(binary.BigEndian, "\ufeffa: ä😀\n")))
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := UTF8(text)
		if err != nil {
			return
		}
		if same, err := streamed(text); !utf8.Valid(got) || !bytes.Equal(got, same) || err != nil {
			t.Errorf("%q is read as %q, and as a stream as %q, %v", text, got, same, err)
		}
	})
}
