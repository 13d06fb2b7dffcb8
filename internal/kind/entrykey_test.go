package kind_test

import (
	"bytes"
	"cmp"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/kind"
)

// FuzzEntryKey checks that encoded keys sort like their fields, and survive a round trip through
// JSON.
func FuzzEntryKey(f *testing.F) {
	f.Add("a", int64(-1), "", "a\x00", int64(-2), "")
	f.Add("a\x00\x01", int64(1)<<62+1, "<\x00", "a\x00\x01", int64(-1)<<63, "\xff")
	f.Add("", int64(0), "b", "", int64(0), "ba")
	f.Fuzz(func(t *testing.T, a1 string, a2 int64, a3, b1 string, b2 int64, b3 string) {
		const typ = kind.KeyType("string,int,string")
		encode := func(first string, n int64, last string) []byte {
			return kind.AppendKeyString(kind.AppendKeyInt(kind.AppendKeyString(nil, first, false), n), last, true)
		}
		a, b := encode(a1, a2, a3), encode(b1, b2, b3)
		if got, want := bytes.Compare(a, b), cmp.Or(cmp.Compare(a1, b1), cmp.Compare(a2, b2), cmp.Compare(a3, b3)); got != want {
			t.Errorf("%q and %q compare as %d, want %d", a, b, got, want)
		}
		text, err := typ.ToJSON(a)
		if valid := utf8.ValidString(a1) && utf8.ValidString(a3); valid != (err == nil) {
			t.Fatalf("ToJSON(%q): %v", a, err)
		}
		if back, wrong := typ.FromJSON(text); err == nil && len(a) <= kind.MaxEntryKey && !bytes.Equal(back, a) {
			t.Errorf("%q became %s and then %q, %v", a, text, back, wrong)
		}
		_, _ = typ.ToJSON([]byte(b1))
		_, _ = kind.ParseEntry([]byte(b1))
	})
}

func TestInvalidJSONKeys(t *testing.T) {
	t.Parallel()
	for typ, texts := range map[kind.KeyType][]string{
		"":           {`-1`, `"1.000"`, `""`, ``},
		"int":        {`1.5`, `9223372036854775808`, `null`},
		"string":     {`1`, `null`, `"` + strings.Repeat("x", kind.MaxEntryKey+1) + `"`, "\"\xff\""},
		"int,string": {`1`, `[1]`, `[1,"a",2]`, `["a",1]`},
		"float":      {`"x"`, `1e999`, `null`},
		"complex":    {`1`},
	} {
		for _, text := range texts {
			if key, err := typ.FromJSON([]byte(text)); err == nil {
				t.Errorf("%.20s was accepted as the key %q of type (%s)", text, key, typ)
			}
		}
	}
}

func TestIntegerKeysMayBeQuoted(t *testing.T) {
	t.Parallel()
	const typ = kind.KeyType("int,uint")
	key, err := typ.FromJSON([]byte(`["-9007199254740993","18446744073709551615"]`))
	if text, _ := typ.ToJSON(key); string(text) != `[-9007199254740993,18446744073709551615]` {
		t.Errorf("got %s, %v", text, err)
	}
}
