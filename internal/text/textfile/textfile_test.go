package textfile

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
)

// saved returns text in every supported encoding.
func saved(text string) map[string][]byte {
	out := map[string][]byte{"UTF-8": []byte(text), "UTF-8 with a mark": []byte("\ufeff" + text)}
	for name, order := range map[string]binary.AppendByteOrder{"little": binary.LittleEndian, "big": binary.BigEndian} {
		for mark, text := range map[string]string{"": text, " with a mark": "\ufeff" + text} {
			var two, four []byte
			for _, unit := range utf16.Encode([]rune(text)) {
				two = order.AppendUint16(two, unit)
			}
			for _, r := range text {
				four = order.AppendUint32(four, uint32(r))
			}
			out["UTF-16, "+name+mark], out["UTF-32, "+name+mark] = two, four
		}
	}
	return out
}

func TestEveryEncodingIsTheSameText(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"", "a", "ab", "abc", "node: 007\r\n", `{"key":"ä€😀"}`, "x\ufffd", "#€\n", strings.Repeat("line ä\n", 1000),
	} {
		for name, b := range saved(text) {
			if got, err := UTF8(b); err != nil || string(got) != text {
				t.Errorf("%.20q in %s: %.40q, %v", text, name, got, err)
			}
		}
	}
}

func TestCleanTextIsNotCopied(t *testing.T) {
	text := []byte(`{"key":"ä"}`)
	if got, err := UTF8(text); err != nil || &got[0] != &text[0] {
		t.Errorf("%s, %v", got, err)
	}
	if n := testing.AllocsPerRun(100, func() { _, _ = UTF8(text) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestOtherEncodingsAreErrors(t *testing.T) {
	t.Parallel()
	for text, says := range map[string]string{
		"a: b\nnode: M\xfcller\n":    "line 2: byte 0xfc is not UTF-8",
		"\xef\xbb\xbf\xff":           "line 1: byte 0xff",
		"\xff\xfea\x00b":             "starts as UTF-16",
		"a\x00\x00\xd8b\x00":         "starts as UTF-16",
		"\xfe\xff\xdc\x00":           "starts as UTF-16",
		"\xff\xfe\x00\x00a\x00\x00":  "starts as UTF-32",
		"\x00\x00\xfe\xff\x7f\x00ab": "starts as UTF-32",
	} {
		if got, err := UTF8([]byte(text)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
}

func FuzzUTF8(f *testing.F) {
	for _, b := range saved("a: ä😀\n") {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		before := slices.Clone(text)
		got, err := UTF8(text)
		if !bytes.Equal(text, before) {
			t.Error("the text was changed")
		}
		if err == nil && strings.ToValidUTF8(string(got), "") != string(got) {
			t.Errorf("%q: %q", text, got)
		}
	})
}
